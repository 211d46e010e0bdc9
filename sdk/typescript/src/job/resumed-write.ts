import { type Evidence, evidenceOf, evidenceOfError, isSuccess, flagUnsent } from "../request/evidence.js";
import { keyOf, type Prepared } from "../request/prepare.js";
import type { Adapter } from "../request/send.js";
import { findingOf, targetOf, warnIfUnguarded, type Write } from "./events.js";
import type { Recorder } from "./recorder.js";
import { checkNotRefused } from "./refusals.js";

/** Records and sends a write of a resumed attempt. The request already has its key. */
export async function sendResumed(
  recorder: Recorder,
  adapter: Adapter,
  request: Prepared,
): Promise<Response> {
  const key = keyOf(request)!;
  const throwUnsent = (error: unknown) => {
    throw flagUnsent(error);
  };
  const announce = (write?: Write) =>
    recorder.recordSettled({ send: { key, name: adapter.name, ...write } }).catch(throwUnsent);

  // The cluster records a gateway's write itself, and lacks only its name.
  if (adapter.isGateway) {
    if (adapter.name !== undefined) await announce();
    return checkNotRefused(request, await adapter.send(request));
  }

  const [target, access] = [targetOf(request), recorder.routing.accessOfWrite(adapter.fetch, request)];
  const route = await recorder.checkedRoute(target, access, recorder.known.get(key)).catch(throwUnsent);
  const { entry } = await announce({
    target: recorder.moves.targetToRecord(target, recorder.known.get(key)),
    route,
  });
  const report = async (evidence: Evidence, response?: Response) => {
    const finding = findingOf(entry!, evidence, response);
    if (finding) await recorder.correctRoute(entry!, finding);
    // A failed report must not look like a failed write. A lookup finds the outcome again.
    if (finding) await recorder.record({ report: [finding] }).catch(() => {});
  };

  recorder.routing.noteWrite(key, access);
  const response = await adapter.send(request).catch(async (error) => {
    await report(evidenceOfError(error));
    throw error;
  });
  warnIfUnguarded(request, response);
  const evidence = await evidenceOf(response);
  await report(evidence, response);
  if (evidence === "done" && !isSuccess(response)) throw await recorder.alreadyWritten(entry!, response);
  return response;
}
