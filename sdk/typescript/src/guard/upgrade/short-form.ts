/**
 * Records that have the short form of a command. That form omits every parameter whose value occurs in the result
 * of `command`. It approves nothing, because a request with another value, or without the parameter, can have it too.
 */
import { COMMAND_HEADER } from "../common/replays.js";
import type { Verdict } from "../database/verdict.js";
import type { Attempt } from "../write/attempt.js";

/** Returns the fingerprint that a stored response must name, if its record could be taken for one of a short form. */
export function storedFullForm({
  hasShortForms,
  forms,
  fingerprint,
}: Pick<Attempt, "hasShortForms" | "forms" | "fingerprint">): string | undefined {
  return forms?.full.fingerprint ?? (hasShortForms ? fingerprint : undefined);
}

/** Calls `enter` for the full form, and again for the short one if the key's record may have that. */
export async function enterEitherForm(attempt: Attempt, enter: () => Promise<Verdict>): Promise<Verdict> {
  const { forms, approval } = attempt;
  if (!forms) return enter();

  // The application's transaction function may retry an attempt that has switched to the short form.
  Object.assign(attempt, forms.full);
  const verdict = await enter();
  if (verdict.verdict !== "refused" || verdict.error !== "fingerprint_conflict" || verdict.other_account) {
    return verdict;
  }

  // An unknown effect may run again, so its approval must be as good as that of a new one.
  if (verdict.state === "unknown" && approval) return verdict;

  // The first call has locked the key, so the second finds the same record.
  Object.assign(attempt, forms.short);
  const second = await enter();
  if (isForOtherCommand(second, [forms.full.fingerprint, ...(attempt.otherFingerprints ?? [])])) {
    Object.assign(attempt, forms.full);
    return verdict;
  }
  return second;
}

/** A request without the parameters has the short form as its full one, so a stored response names its own. */
function isForOtherCommand(verdict: Verdict, fingerprints: string[]): boolean {
  if (verdict.verdict === "refused") return verdict.error === "fingerprint_conflict";
  return (
    verdict.verdict === "done" &&
    verdict.headers.some(([name, value]) => name === COMMAND_HEADER && !fingerprints.includes(value))
  );
}
