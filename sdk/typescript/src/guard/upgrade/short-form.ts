/**
 * Records and approvals that have the short form of a command. That form omits every parameter whose value occurs
 * in the result of `command`. Stored records can have it, and a caller may compute it to request an approval.
 */
import { COMMAND_HEADER } from "../common/replays.js";
import type { Verdict } from "../database/verdict.js";
import type { Attempt } from "../write/attempt.js";

/** A command without the parameters whose values occur in it. */
export interface ShortForm {
  command: unknown;
  /** Returns whether an approver of this form has seen the values of those parameters. */
  isApprovable: () => boolean;
}

/** Returns the fingerprint that a stored response must name, if its record could be taken for one of a short form. */
export function storedFullForm({
  hasShortForms,
  forms,
  fingerprint,
}: Pick<Attempt, "hasShortForms" | "forms" | "fingerprint">): string | undefined {
  return forms?.full.fingerprint ?? (hasShortForms ? fingerprint : undefined);
}

/** Calls `enter` for the full form, and again for the short one if the key's record or the approval has that. */
export async function enterEitherForm(
  attempt: Attempt,
  enter: () => Promise<Verdict>,
  warn: (message: string) => void,
): Promise<Verdict> {
  const { forms, identity, approval, isShared } = attempt;
  if (!forms) return enter();

  // The application's transaction function may retry an attempt that has switched to the short form.
  Object.assign(attempt, forms.full);
  const verdict = await enter();
  if (verdict.verdict !== "refused" || verdict.other_account) return verdict;

  const isApproved =
    approval?.fingerprint === forms.short.fingerprint && !isShared && identity.shortForm?.isApprovable();
  // An unknown effect may run again, so its approval must be as good as that of a new one.
  const mayBeStored =
    verdict.error === "fingerprint_conflict" && (verdict.state !== "unknown" || !approval || isApproved);
  if (!mayBeStored && !(verdict.error === "approval_mismatch" && isApproved)) return verdict;

  // The first call has locked the key, so the second finds the same record.
  Object.assign(attempt, forms.short);
  const second = await enter();
  if (isForOtherCommand(second, [forms.full.fingerprint, ...(attempt.otherFingerprints ?? [])])) {
    Object.assign(attempt, forms.full);
    return verdict;
  }
  if (second.verdict === "permitted" && second.needs_approval) {
    warn(
      `an approval for the action \`${attempt.action}\` has a parameter's value, but may also fit a request ` +
        "with another; let `command` return each parameter under its own name, or list it in `query`",
    );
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
