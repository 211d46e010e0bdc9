import {
  AlreadyWritten,
  hasCode,
  LeaseLost,
  OutcomeUnknown,
  RingfenceError,
  STOP_ATTEMPT,
  Unavailable,
} from "../common/errors.js";
import { debugJob } from "../common/log.js";
import { now, sleep } from "../common/time.js";
import type { JobDetails, HistoryEntry } from "../common/types.js";
import type { TakenLease } from "../lease.js";
import { isRunOver } from "../lease/keeper.js";
import { hasFlag, type Route, UNGUARDED } from "../request/route.js";
import { addAdvice, type JobRecord, resolveCommand } from "./advice.js";
import { DeferredBegins } from "./deferral.js";
import type { Begin, Finding, HistoryEvent, HistoryUpdate } from "./events.js";
import { KnownEntries } from "./known.js";
import { type Access, type LookupResult, originOf } from "./lookup.js";
import { declarationFor, mayBeWritten, type Moves } from "./moves.js";
import { storedWrites } from "./responses.js";
import { type LookupOptions, Routing } from "./routing.js";

/** Time that a gateway gets to report a write that is in flight. */
const REPORT_WAIT_MS = 15_000;
const POLL_MS = 100;
const DECLARE_ROUTING =
  "The two requests seem to reach different databases, as a renewed token can after a restart of PostgreSQL. " +
  "If they reach the same one, pass `routing: []` to `take`. If the job's writes can reach several, as with two " +
  'tenants\' tokens, list the names that select one instead, as in `routing: ["Authorization"]`';

/** Keeps the cluster's history of a job up to date during one attempt. */
export class Recorder {
  readonly begins = new DeferredBegins();
  readonly attempt: number;
  readonly known: KnownEntries;
  readonly routing: Routing;
  readonly moves: Moves;
  #sequence = 0;
  /** An origin that has not responded to the latest lookups. */
  #unreachable?: string;

  constructor(
    private readonly jobId: string,
    readonly lease: TakenLease,
    labels: Record<string, string>,
    { fetch, declared, moves }: LookupOptions,
  ) {
    this.moves = moves;
    this.attempt = Number(labels.strict_attempt);
    this.known = new KnownEntries(this.attempt === 1 && !labels.history_incomplete);
    this.routing = new Routing(lease, declared, fetch);
  }

  async job(): Promise<JobDetails> {
    const job = await this.#call<JobDetails>("GET", "");
    if (this.moves.isDeclared) for (const entry of job.history) this.moves.translateEntry(entry);
    this.begins.observe(job);
    this.known.isCurrent = false;
    for (const entry of job.history) this.known.note(entry);
    return job;
  }

  /** Returns nothing if the step is new. Its next event then carries the `begin`. */
  async begin(begin: Begin): Promise<HistoryUpdate | undefined> {
    this.lease.checkHeld();
    if (this.begins.defer(begin, ++this.#sequence)) return undefined;

    // The input can contain the URL of a service that has moved, and the cluster has only its digest.
    const digests = this.moves.digestsFor(begin.step, begin.arguments);
    for (;;) {
      try {
        return await this.recordSettled({ begin: { ...begin, arguments: digests.shift()! } });
      } catch (error) {
        if (digests.length === 0 || !hasCode(error, "fingerprint_conflict")) throw error;
      }
    }
  }

  record(event: HistoryEvent): Promise<HistoryUpdate> {
    const { step = "" } = "send" in event ? event.send : "end" in event ? event.end : {};
    return this.#record(event, step, ++this.#sequence);
  }

  /** Records an event that does not come from `step`, but for which the cluster must know of it. */
  recordWithBegin(event: HistoryEvent, step: string): Promise<HistoryUpdate> {
    return this.#record(event, step, this.begins.pending.get(step)?.sequence ?? ++this.#sequence);
  }

  async #record(event: HistoryEvent, step: string, sequence: number): Promise<HistoryUpdate> {
    const body = { sequence, event, begin: this.begins.pending.get(step)?.begin };
    let update: HistoryUpdate | undefined;
    try {
      update = await this.#call<HistoryUpdate>("POST", "/history", body);
    } finally {
      if (!update?.entry || update.reset?.length) this.known.isCurrent = false;
    }

    this.begins.pending.delete(step);
    if (this.moves.isDeclared) this.moves.translateUpdate(update);
    if (update.entry) this.known.note(update.entry);
    return update;
  }

  /** Records an event that the cluster may reject until an unknown write has been settled. */
  async recordSettled(event: HistoryEvent, checkStillWanted?: () => void): Promise<HistoryUpdate> {
    try {
      checkStillWanted?.();
      return await this.record(event);
    } catch (error) {
      if (!(error instanceof OutcomeUnknown && error.problem?.field === "step")) throw error;
    }
    await this.settle();
    checkStillWanted?.();
    return this.record(event).catch((error) => {
      const origin = error instanceof OutcomeUnknown && error.problem?.field === "step" && this.#unreachable;
      throw origin ? addAdvice(error, declarationFor(origin)) : error;
    });
  }

  /** Settles the history of the earlier attempts. Its lookups must not go to another database. */
  async takeOver(): Promise<void> {
    if (this.moves.isDeclared) await this.routing.checkMoves((await this.job()).history, this.moves);
    await this.settle();
  }

  /** Compares the history with the records of the guarded services, reports the differences, and returns the result. */
  async settle(): Promise<JobDetails> {
    const job = await this.#jobAfterReports();
    return (await this.#reportDifferences(job.history)) ? this.job() : job;
  }

  /** Like `settle`, when no step is running. It does not read a history that the worker already knows. */
  async settleAtEnd(): Promise<JobRecord> {
    const history = this.known.history();
    if (!history) return this.settle();
    if (await this.#reportDifferences(history)) return this.job();
    return { id: this.jobId, job: this.lease.job, history, may_be_incomplete: false };
  }

  /** Returns one entry after a comparison with its target. */
  async settleEntry({ number }: HistoryEntry): Promise<HistoryEntry> {
    const entry = (await this.#jobAfterReports(number)).history[number - 1]!;
    return (await this.#reportDifferences([entry])) ? (await this.job()).history[number - 1]! : entry;
  }

  async end(verb: "finish" | "pause", body?: object): Promise<void> {
    const job = await this.#call<{ has_ended_run?: boolean }>("POST", `/${verb}`, body);
    if (job.has_ended_run) this.lease.run.noteEnded();
  }

  /** Returns the route of a write to a guard, or throws if an earlier send may be in another database. */
  async checkedRoute(target: string, access: Access, earlier?: HistoryEntry): Promise<Route | undefined> {
    const route = await this.routing.routeOf(target, access);
    if (earlier?.target !== target || !mayBeWritten(earlier)) return route;
    const resend = await this.routing.checkResend(earlier, access, route);
    if (resend.isAllowed) return resend.route;

    const entry = await this.settleEntry(earlier);
    debugJob(this.lease, "write %d is %s on another route", entry.number, entry.outcome);
    if (!mayBeWritten(entry)) return route;
    if (entry.outcome === "done") throw await this.alreadyWritten(entry);
    throw this.routing.hasProbes ? addAdvice(this.unknown(entry), DECLARE_ROUTING) : this.unknown(entry);
  }

  /**
   * Records a write again if a probe has found out more about its route, and returns its entry. The cluster accepts
   * another route only until it has the finding.
   */
  async correctRoute(entry: HistoryEntry, finding?: Finding): Promise<HistoryEntry> {
    if (finding && !(finding.kind === "done" && finding.guard)) return entry;
    try {
      const route = await this.routing.correctedRoute(entry, finding?.guard ?? undefined);
      if (!route) return entry;
      const name = entry.name ?? undefined;
      const write = entry.called_in ? { step: name } : { key: entry.key, name };
      const target = this.moves.targetToRecord(entry.target!, entry);
      return (await this.recordSettled({ send: { ...write, target, route } })).entry!;
    } catch (error) {
      // A failure here must not look like a failed write.
      if (error instanceof RingfenceError) return entry;
      throw error;
    }
  }

  /** Records at once a success of which the service keeps no record, so that no retry sends it again. */
  async recordUnguarded(entry: HistoryEntry, finding: Finding): Promise<void> {
    const { headers = [], query = [], withheld = [] } = entry.route ?? {};
    const route: Route = { headers, query, withheld: [...withheld, [UNGUARDED, ""]] };
    const target = this.moves.targetToRecord(entry.target!, entry);
    try {
      await this.record({ send: { step: entry.name!, target, route } });
      await this.record({ report: [finding] });
    } catch (error) {
      // A failure here must not look like a failed write. The step's end then reports the finding.
      if (!(error instanceof RingfenceError)) throw error;
    }
  }

  /** `rejection` is the response to a resend, which can have the headers of a success that was not stored. */
  async alreadyWritten(entry: HistoryEntry, rejection?: Response): Promise<Error> {
    if (entry.outcome === "failed") return this.unknown(entry);
    const { name, key, number, target } = entry;
    const { response, headers: stored = [] } = (await storedWrites(this, [entry])).get(number) ?? {};
    const headers = new Headers(rejection?.headers);
    for (const header of stored) headers.set(...header);

    const url = target?.split(" ")[1] ?? "";
    return new AlreadyWritten(name ?? key, response, { key, written: { url, headers } });
  }

  /** Returns the error for a write that may have taken effect, with what helps most first. */
  unknown(entry: HistoryEntry, cause?: unknown): OutcomeUnknown {
    const { name, key, operation, outcome, is_in_flight, called_in } = entry;
    const resolve = `check the target and run \`ringfence op resolve ${operation}\``;
    const retry = called_in ? "call the step again" : "send the same request again";
    const advice =
      operation && outcome === "unknown" && !is_in_flight
        ? `${resolve}. Until then, another call helps only if the target recognizes retries`
        : `${retry}, or ${operation ? resolve : "let the job fail and retry"}`;
    const ifStuck = `If the job stays stuck, a person can run ${resolveCommand(this.lease.job, entry, "--done|--again")}`;

    const subject = called_in ? `the write of the step "${name}"` : `the write "${name ?? key}"`;
    return new OutcomeUnknown(`${subject} may have taken effect; ${advice}. ${ifStuck}`, {
      key,
      operation: operation ?? undefined,
      cause,
    });
  }

  async #reportDifferences(entries: HistoryEntry[]): Promise<boolean> {
    let hasChanged = false;
    this.#unreachable = undefined;
    for (const batch of this.routing.batches(entries)) {
      const report = await this.#findings(batch);
      if (report.length === 0) continue;
      await this.record({ report });
      hasChanged = true;
    }
    return hasChanged;
  }

  async #jobAfterReports(only?: number): Promise<JobDetails> {
    const deadline = now() + REPORT_WAIT_MS;
    for (;;) {
      const job = await this.job();
      if (
        now() >= deadline ||
        !job.history.some(({ is_in_flight, number }) => is_in_flight && number === (only ?? number))
      )
        return job;
      await sleep(POLL_MS, this.lease.signal);
    }
  }

  async #findings(batch: HistoryEntry[]): Promise<Finding[]> {
    const found = await this.routing.find(batch, false).catch((error) => {
      if (!(error instanceof Unavailable)) throw error;
      const origin = (this.#unreachable = originOf(batch.at(-1)!.target!));
      // A service that is down may be in the middle of a restore.
      const done = batch.find(({ outcome, guard }) => outcome === "done" && guard);
      const command = done && resolveCommand(this.lease.job, done, "--done");
      if (!command) return;
      throw addAdvice(
        error,
        `${declarationFor(origin)}. If its database is gone, check the data and run ${command}`,
      );
    });
    if (!found) return [];

    const findings: Finding[] = [];
    for (const entry of batch) {
      const [{ number, sends }, record, kind] = [
        entry,
        found.records.get(entry.key),
        differenceOf(entry, found),
      ];
      if (!record && !found.isSameDatabase) {
        debugJob(this.lease, "write %d stays %s, as another database may have it", number, entry.outcome);
      } else if (kind) {
        debugJob(this.lease, "a lookup shows that write %d is %s", number, kind);
        findings.push({ number, sends, kind, status: record?.status, guard: found.guard });
      }
    }
    return findings;
  }

  async #call<T>(method: string, path: string, body?: unknown): Promise<T> {
    this.lease.checkHeld();
    try {
      return (await this.lease.run.session.send<T>(method, `/v1/assignments/${this.jobId}${path}`, { body }))
        .body;
    } catch (error) {
      throw isRunOver(error) ? new LeaseLost(this.lease.id, "run_ended", STOP_ATTEMPT) : error;
    }
  }
}

function differenceOf(
  { key, outcome, guard, route }: HistoryEntry,
  { records, fenced }: LookupResult,
): Finding["kind"] | undefined {
  const state = records.get(key)?.state;
  if (state === "succeeded") return outcome === "done" ? undefined : "done";
  // An unguarded route keeps no records, so a missing one shows no loss, even if it has a guard by now.
  if (outcome === "done") return guard || (fenced && !hasFlag(route, UNGUARDED)) ? "lost" : undefined;
  if (outcome !== "unknown") return undefined;
  if (state === "failed") return "spent";
  return !state && fenced ? "absent" : undefined;
}
