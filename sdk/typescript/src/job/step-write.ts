import { ApprovalDenied, ApprovalPending, hasCode, OutcomeUnknown, StepError } from "../common/errors.js";
import { debugJob } from "../common/log.js";
import { now, sleep } from "../common/time.js";
import type { HistoryEntry, Operation } from "../common/types.js";
import { evidenceOf, evidenceOfError, isSuccess, flagUnsent } from "../request/evidence.js";
import type { Prepared } from "../request/prepare.js";
import { hasFlag, UNGUARDED } from "../request/route.js";
import type { Adapter } from "../request/send.js";
import { isLostStatus } from "../request/verdict.js";
import { findByKey } from "../transport/operations.js";
import { addAdvice } from "./advice.js";
import {
  type Claim,
  claimFor,
  DENIED,
  obtain,
  startApproved,
  STATEMENT,
  summarizedRequest,
} from "./approval.js";
import {
  type Finding,
  findingOf,
  isUnguardedSuccess,
  targetOf,
  warnIfUnguarded,
  type Write,
} from "./events.js";
import type { Access } from "./lookup.js";
import { mayBeWritten } from "./moves.js";
import type { Resend } from "./observer.js";
import type { Recorder } from "./recorder.js";
import { checkNotRefused } from "./refusals.js";

const MAX_APPROVAL_ROUNDS = 8;
const MAX_RESENDS = 3;
const RESEND_PAUSE_MS = 250;
const OWN_HANDLING = "To get the guard's 409 instead, pass `requestApproval: false` to `guardFetch`";

/** Sends a step's requests under the key of its entry, and moves to a new entry if that key is spent. */
export class StepWrite {
  /** An outcome that the cluster does not have yet. The step reports it with its end, which saves a request. */
  finding?: Finding;
  hasEnded = false;
  /** Lets a tool call give the current request its version. */
  resend?: Resend;
  resendsLostWrites = false;
  /** Whether a request may have spent the key since the cluster returned the entry. */
  #isKeyUsed = false;
  /** Whether the last request to a guard may have taken effect, although no response has shown it. */
  #isUnanswered = false;
  /** Whether the request has the statement of an earlier send, whose command may have been another. */
  #hasEarlierStatement = false;

  constructor(
    private readonly recorder: Recorder,
    private readonly step: string,
    /** Missing while the step's `begin` is deferred. Every request is sent after an event has returned it. */
    public entry?: HistoryEntry,
  ) {}

  /** Unless a write is approved, it goes to the guard again before each claim, so a stale one reaches no approver. */
  async toGuard(adapter: Adapter, request: Prepared): Promise<Response> {
    const [{ lease }, { headers, signal }] = [this.recorder, request.init];
    const wait = { deadline: now() + (adapter.approvalWaitMs ?? 0), signal };
    const mayAsk = adapter.approvalWaitMs !== undefined && !headers.has(STATEMENT);
    let roundsLeft = mayAsk ? MAX_APPROVAL_ROUNDS : 0;
    this.#hasEarlierStatement = false;
    const earlier = mayAsk ? await this.#skipKnownDryRun(request) : undefined;

    for (;;) {
      const response = await this.#sendUntilAnswered(adapter, request);
      const isRejected = this.finding?.kind === "rejected";
      const claim = isRejected && roundsLeft > 0 && (await claimFor(request, response));
      if (this.#rejectsEarlierStatement(response) && isRejected && !claim) {
        // A 412 would end the approval. The dry run shows first whether a larger request must replace it.
        this.finding = findingOf(this.entry!, "rejected");
        this.#hasEarlierStatement = false;
        headers.delete(STATEMENT);
        await response.arrayBuffer().catch(() => undefined);
        continue;
      }
      if (!claim) return response;

      // An approved write asks again if its handler goes on to further changes that need approval.
      roundsLeft--;
      this.#hasEarlierStatement = false;
      headers.delete(STATEMENT);

      // A guard that skips its dry run does not find the actions that depend on the rows.
      if (headers.has(DENIED) && !claim.summary)
        claim.further_actions = earlier?.further_actions as Claim["further_actions"];
      headers.delete(DENIED);
      await this.#report();
      const { kind, statement } = await obtain(lease, this.entry!.key, claim, wait).catch((error) => {
        if (error instanceof ApprovalPending || error instanceof ApprovalDenied)
          addAdvice(error, OWN_HANDLING);
        throw flagUnsent(error);
      });
      debugJob(lease, "the request to approve write %d is %s", this.entry!.number, kind);

      if (kind === "spent") await this.#spendKey();
      if (statement) headers.set(STATEMENT, statement);
      else if (kind === "approved") roundsLeft = 0;
    }
  }

  /**
   * Prepares a write whose earlier send has led to a request with a summary, and returns that request. Only the guard can
   * tell whether the command is still the same, so each case leaves that comparison to it.
   */
  async #skipKnownDryRun(request: Prepared): Promise<Operation | undefined> {
    const [{ entry }, { lease }, { headers }] = [this, this.recorder, request.init];
    if (this.#isKeyUsed || entry?.outcome !== "not_done" || entry.target !== targetOf(request))
      return undefined;
    const earlier = await summarizedRequest(lease, entry.key);

    if (earlier?.cancel_reason === "approval_denied") {
      headers.set(DENIED, earlier.fingerprint);
    } else if (earlier?.state === "canceled") {
      // This key can get no further approval, so the dry run is made under the next one.
      this.finding = findingOf(entry, "spent");
    } else if (earlier?.state === "queued") {
      const statement = await startApproved(lease, earlier);
      this.#hasEarlierStatement = Boolean(statement);
      if (statement) headers.set(STATEMENT, statement);
    }
    return earlier;
  }

  /** Returns whether the statement may be for another command or other rows, so that a dry run is needed after all. */
  #rejectsEarlierStatement({ status }: Response): boolean {
    return this.#hasEarlierStatement && (status === 409 || status === 412);
  }

  /** Resends the write of a tool call, which has no retries of its own, and whose failure costs a reply of the model. */
  async #sendUntilAnswered(adapter: Adapter, request: Prepared): Promise<Response> {
    const { signal } = request.init;
    for (let resendsLeft = this.resendsLostWrites ? MAX_RESENDS : 0; resendsLeft > 0; resendsLeft--) {
      try {
        const response = await this.#sendToGuard(adapter, request);
        if (!isLostStatus(response.status)) return response;
        await response.arrayBuffer().catch(() => undefined);
      } catch (error) {
        if (!(error instanceof OutcomeUnknown && this.#isUnanswered) || signal?.aborted) throw error;
      }
      debugJob(this.recorder.lease, "write %d has got no response, and is sent again", this.entry!.number);
      await sleep(RESEND_PAUSE_MS, signal);
    }
    return this.#sendToGuard(adapter, request);
  }

  /** Gives up the key, unless an approved request under it may still be on its way. */
  async #spendKey(): Promise<void> {
    const entry = await this.settle();
    if (entry.outcome === "done") throw await this.recorder.alreadyWritten(entry);
    if (entry.outcome !== "not_done") throw this.recorder.unknown(entry);
    this.finding = findingOf(entry, "spent");
  }

  async #sendToGuard(adapter: Adapter, request: Prepared, mayResend = true): Promise<Response> {
    await this.#checkNotUnguarded();
    const access = this.recorder.routing.accessOfWrite(adapter.fetch, request);
    await this.#announceRequest(targetOf(request), access).catch(async (error) => {
      // An earlier call of the step has written to another URL.
      throw hasCode(error, "fingerprint_conflict")
        ? await this.recorder.alreadyWritten(await this.#reread())
        : flagUnsent(error);
    });

    this.recorder.routing.noteWrite(this.entry!.key, access);
    const response = await this.#send(adapter, request).catch((error) => {
      this.finding = findingOf(this.entry!, evidenceOfError(error));
      this.#isUnanswered = !this.finding;
      throw error;
    });
    const evidence = await evidenceOf(response);
    this.finding = findingOf(this.entry!, evidence, response);
    this.#isUnanswered = !this.finding;
    warnIfUnguarded(request, response);
    if (this.finding) this.entry = await this.recorder.correctRoute(this.entry!, this.finding);
    if (this.finding && isUnguardedSuccess(response))
      await this.recorder.recordUnguarded(this.entry!, this.finding);

    if (isSuccess(response)) return response;
    if (evidence === "done" || this.entry!.outcome === "done")
      throw await this.recorder.alreadyWritten(this.entry!, response);
    return evidence === "spent" && mayResend ? this.#sendToGuard(adapter, request, false) : response;
  }

  /** Throws if an earlier call has succeeded at a route without a guard, where the key protects nothing. */
  async #checkNotUnguarded(): Promise<void> {
    const { entry } = this;
    if (!(entry && mayBeWritten(entry) && hasFlag(entry.route, UNGUARDED))) return;
    // The worker may have stopped between the flag and the finding.
    this.finding = findingOf(entry, "done");
    throw await this.recorder.alreadyWritten(entry);
  }

  /** Gives up the key of an earlier call's rejected write, so that the step's next call gets a new entry. */
  abandonKey(): void {
    if (!this.entry?.target) return;
    const { number, sends, status, guard } = this.entry;
    this.finding = { number, sends, kind: "spent", status, guard: guard ?? undefined };
  }

  /** The cluster records a gateway's write itself, so that needs an event only to get a key. */
  async toGateway(adapter: Adapter, request: Prepared, mayResend = true): Promise<Response> {
    if (this.#isKeyUsed || !this.entry)
      await this.announce({}).catch((error) => {
        throw flagUnsent(error);
      });
    const response = await this.#send(adapter, request);
    const error = response.headers.get("Ringfence-Error");
    if (!error) return response;

    const isConflict = error === "fingerprint_conflict";
    const isDone = (await evidenceOf(response)) === "done";
    if (!isConflict && !isDone) return checkNotRefused(request, response);

    const entry = await this.#holderOfKey();
    if (isDone || entry.outcome === "done") throw await this.recorder.alreadyWritten(entry, response);
    if (entry.outcome !== "not_done") throw this.recorder.unknown(entry);
    if (!mayResend) return response;
    this.finding = findingOf(entry, "spent");
    return this.toGateway(adapter, request, false);
  }

  async #announceRequest(target: string, access: Access): Promise<void> {
    await this.#report();
    const route = await this.recorder.checkedRoute(target, access, this.entry);
    await this.announce({ target: this.recorder.moves.targetToRecord(target, this.entry), route });
  }

  /** Records that a request to `target`, or the claim of an operation's `key`, is about to be sent. */
  async announce(write: Write): Promise<void> {
    await this.#report();
    const event = { send: { step: this.step, ...write } };
    this.entry = (await this.recorder.recordSettled(event, () => this.#checkRunning())).entry!;
    this.#isKeyUsed = true;
    debugJob(this.recorder.lease, "write %d is about to be sent", this.entry.number);
  }

  /** Records where a write of unknown outcome has gone, while this attempt still has its credential. */
  async noteFailure(): Promise<void> {
    if (!this.#isUnanswered) return;
    this.#isUnanswered = false;
    this.entry = await this.recorder.correctRoute(this.entry!);
  }

  /** Returns the entry after asking its target about it. */
  async settle(): Promise<HistoryEntry> {
    this.entry ??= (await this.recorder.record({ send: { step: this.step } })).entry!;
    await this.#report();
    return this.recorder.settleEntry(this.entry);
  }

  async #send(adapter: Adapter, request: Prepared): Promise<Response> {
    this.#checkRunning();
    this.#isKeyUsed = true;
    request.init.headers.set("Idempotency-Key", this.entry!.key);
    const response = await adapter.send(request);
    if (this.#rejectsEarlierStatement(response) || !(await this.resend?.(response))) return response;

    await response.arrayBuffer();
    // A rejection by the upstream, unlike one by a guard or the gateway itself, has spent the key.
    if (response.headers.has("Ringfence-Operation")) await this.announce({});
    return this.#send(adapter, request);
  }

  /** A late request would otherwise pass for one of the step's next call. */
  #checkRunning(): void {
    if (this.hasEnded)
      throw new StepError(
        "invalid_step",
        `the step "${this.step}" has ended; await its write inside its function`,
      );
  }

  /** An operation can outlast the history, as when a job is assigned again much later. */
  async #holderOfKey(): Promise<HistoryEntry> {
    const entry = await this.#reread();
    if (entry.target) return entry.is_in_flight ? this.settle() : entry;

    const { id = null, state = "unknown" } = (await findByKey(this.recorder.lease.run, entry.key)) ?? {};
    if (state === "succeeded") return { ...entry, operation: id, outcome: "done" };
    return state === "running" || state === "unknown"
      ? { ...entry, operation: id, outcome: "unknown" }
      : entry;
  }

  async #reread(): Promise<HistoryEntry> {
    return (await this.recorder.job()).history[this.entry!.number - 1]!;
  }

  async #report(): Promise<void> {
    if (this.finding) await this.recorder.record({ report: [this.finding] });
    this.finding = undefined;
  }
}
