/** The calls of the SQL functions for one attempt. All fencing, idempotency and approval rules live in those. */
import type { ClientBase } from "pg";
import { type Decision, receiptOf } from "../cluster/receipts.js";
import type { GrantClaims } from "../cluster/verifier.js";
import { READS_HEADER, RESOURCE_HEADER, checkReplay, isConfidential, storedHeaders } from "../common/replays.js";
import { type GuardResponse, withChanges, withVersion } from "../common/response.js";
import { Batch, type Row, type Step } from "../database/batch.js";
import { type Arguments, call, resultOf } from "../database/calls.js";
import { RESTORE_ROLE, setRole, switchRole } from "../database/roles.js";
import type { Verdict } from "../database/verdict.js";
import { storedFullForm } from "../upgrade/short-form.js";
import type { Attempt } from "./attempt.js";
import { foldSpelling } from "./spellings.js";

const IDLE_TIMEOUT = "SELECT set_config('idle_in_transaction_session_timeout', $1, true)";

/** The outcome to store. An `unknown` operation has no response. */
export interface Ending {
  state: "succeeded" | "failed" | "unknown";
  response?: GuardResponse;
  changed?: string[];
  reference?: string;
}

/** The result of `finish_write`. */
interface Conclusion {
  protected: boolean;
  version: number | null;
  /** The new resource, if the version is that of a row whose ID the handler chose. */
  created?: string;
  /** The response's `Ringfence-Changed`. */
  changed?: string;
  /** The response's `Ringfence-Created`. */
  created_resources?: string;
}

/** The result of `fail_write`. */
export interface RecordedFailure {
  is_recorded: boolean;
  state: string | null;
  changed_fields: string[] | null;
}

/** Sends statements in one round trip, together with any that their transaction needs. */
export type Send = (steps: Step[]) => Promise<Row[]>;

/** The guard's options for stored responses and expiry. */
export interface RecordSettings {
  /** How long responses are replayed. Default: one day. */
  retentionMs: number;
  /** The largest body that is stored for replay. Default: 64 KiB. */
  maxResponseBytes: number;
  /** How long a grant is accepted after its expiry, or `null` for no limit. Default: 5 s. */
  leewayMs: number | null;
  /** The time for expiry checks, in Unix milliseconds. Default: the database's clock. */
  clock?: () => number;
}

/** Returns the statement that raises the high-water marks of a grant. */
export function observation(grant: GrantClaims, onlyNewIncarnation?: true): Step {
  return call("ringfence.observe_grant", {
    claims: JSON.stringify(grant),
    only_new_incarnation: onlyNewIncarnation,
  });
}

/** Returns the arguments that store a response, which are null if it is too large or confidential. */
export function storedResponse(
  response: GuardResponse | undefined,
  { maxResponseBytes }: RecordSettings,
  ignoresNoStore = false,
  headersOf: (response: GuardResponse) => GuardResponse["headers"] = storedHeaders,
): { status: number | null; headers: string | null; body: Buffer | null } {
  if (!response || response.body.length > maxResponseBytes || isConfidential(response, ignoresNoStore)) {
    return { status: null, headers: null, body: null };
  }
  return { status: response.status, headers: JSON.stringify(headersOf(response)), body: response.body };
}

/** Returns the arguments that store the version and the changed fields of a route that keeps its own version. */
export function storedChange({ response, changed = [] }: Ending): Arguments {
  // Even an empty list puts the record into the index that `RecentWrites` reads.
  return { version: new Map(response?.headers).get("ringfence-version"), fields: JSON.stringify(changed) };
}

export class OperationRecord {
  /** The role of the guard's own statements. */
  role = "none";

  constructor(
    private readonly attempt: Attempt,
    private readonly settings: RecordSettings & { hasReceipts: boolean },
    /** The database's description of the admitted write. A handler that modifies `write.grant` cannot change it. */
    public handle: string | null = null,
  ) {}

  /**
   * Raises the high-water marks and checks the attempt, then runs `next`. A permitted attempt locks its key and
   * resource. `send` must return the rows of these statements first.
   */
  async begin(send: Send, next: Step): Promise<Verdict> {
    const select = (write: string) => `SELECT verdict::text, handle, current_setting('role') FROM ${write}`;
    const [row] = await send([
      call("ringfence.begin_write", this.#admission(), select),
      ...this.#idleTimeout(this.attempt.idleTimeoutMs),
      next,
    ]);
    this.handle = row![1]!;
    this.role = row![2]!;
    return checkReplay(JSON.parse(row![0]!) as Verdict, this.attempt.routeId, this.attempt.undeclared);
  }

  /** Guards the transaction in which the handler of a claimed effect changes protected tables. */
  async resume(send: Send): Promise<void> {
    const select = (resume: string) => `SELECT current_setting('role'), ${resume}::text`;
    const [row] = await send([
      call("ringfence.resume_write", { handle: this.handle }, select),
      ...this.#idleTimeout(),
    ]);
    this.role = row![0]!;
  }

  #idleTimeout(timeoutMs = this.attempt.effect?.deadlineMs ?? this.attempt.idleTimeoutMs): Step[] {
    return timeoutMs ? [[IDLE_TIMEOUT, [String(timeoutMs)]]] : [];
  }

  /** Checks the write before its handler's commit. Returns the argument of `continueWrite`, if anything was written. */
  async prepareCommit(db: ClientBase): Promise<string | undefined> {
    // A handler returns its own new version only at the end. Until then, the replaced one shows the change to others.
    const { versioned, protection, expected } = this.attempt;
    const version = versioned && !protection ? (expected?.versions.at(-1) ?? "0") : undefined;
    const rows = await new Batch([this.roleReset(), this.#call("ringfence.commit_write", { version })]).run(
      db,
    );
    return rows.at(-1)![0] ?? undefined;
  }

  /** Guards the transaction that follows the handler's commit. */
  async continueWrite(db: ClientBase, earlier: string): Promise<void> {
    const resume = call("ringfence.resume_write", { handle: this.handle, earlier });
    await new Batch([[switchRole(this.role)], resume, [RESTORE_ROLE], ...this.#idleTimeout()]).run(db);
  }

  /** Checks the changes, and stores the record and the receipt. Returns the response with the final version. */
  async finish(
    send: Send,
    ending: Ending & { response: GuardResponse },
    decision?: Partial<Decision>,
  ): Promise<GuardResponse> {
    const { state, changed, reference } = ending;
    const { protection, resource } = this.attempt;
    const response = withChanges(ending.response);
    const isProtected = protection && state === "succeeded";
    const step = this.#call("ringfence.finish_write", {
      // The database replaces the resource by the one that the handler has created, if any.
      ...this.stored(response, isProtected ? [[RESOURCE_HEADER, resource]] : []),
      ...storedChange(ending),
      ...(isProtected && { version: undefined }),
      receipt:
        decision && this.receipt({ stage: "completed", state, changed, reference, ...response, ...decision }),
      state: state === "succeeded" ? undefined : state,
      reference,
    });

    const result = resultOf<Conclusion>(await send([step]));
    const final = withChanges(response, result.changed, result.created_resources);
    return result.protected ? withVersion(final, result.version, result.created ?? resource) : final;
  }

  /** Returns the call of `fail_write`, which describes the endings. */
  failure(ending: string, decision?: Decision, more?: Arguments): Step {
    return this.#call("ringfence.fail_write", {
      ending,
      receipt: decision && this.receipt(decision),
      ...more,
    });
  }

  /** Returns the call of `inspect_write`, which describes the questions. */
  question(question: "running_effects" | "left_ms" | "missed_changes"): Step {
    return this.#call("ringfence.inspect_write", { question });
  }

  /** Returns the call of `recent_writes`, which describes the searches. */
  recentWrites(search: "latest" | "any_latest", version: string, windowMs: number): Step {
    return this.#call("ringfence.recent_writes", { search, version, window_ms: windowMs });
  }

  /** Returns to the role of the admission. */
  roleReset(): Step {
    return [setRole(this.role)];
  }

  receipt(decision: Decision): string | undefined {
    return this.settings.hasReceipts ? receiptOf(this.attempt, decision) : undefined;
  }

  /** Returns the arguments that store a response of this attempt. */
  stored(response: GuardResponse | undefined, added: GuardResponse["headers"] = []): Arguments {
    const { attempt } = this;
    // A request that reuses a business key gets a copy of the record, and may belong to another route.
    const route = attempt.businessKey === undefined ? attempt.routeId : undefined;
    const reads = attempt.businessKey === undefined ? attempt.undeclared?.summary() : undefined;
    const isSecret = response && response.status < 400 && attempt.hasCredential?.(response);
    return storedResponse(isSecret ? undefined : response, this.settings, attempt.storeResponse, (stored) => [
      ...storedHeaders(stored, route, storedFullForm(attempt)),
      ...(reads ? Object.entries({ [READS_HEADER]: reads }) : []),
      ...added,
    ]);
  }

  #call(name: string, named: Arguments): Step {
    return call(name, { handle: this.handle, now_unix_ms: this.settings.clock?.(), ...named });
  }

  #expectedVersions(): string[] | undefined {
    const { expected, protection } = this.attempt;
    // An empty list requires an absent resource, but an `If-Match` with only weak tags must never match.
    const isUnusable = expected?.etag !== undefined && expected.versions.length === 0;
    return protection && isUnusable ? ["0"] : expected?.versions;
  }

  #admission(): Arguments {
    const { attempt, settings } = this;
    const spelling = foldSpelling(attempt.resource);
    return {
      claims: JSON.stringify(attempt.grant),
      key: attempt.key,
      fingerprint: attempt.fingerprint,
      resource: attempt.resource,
      action: attempt.action,
      spelling: spelling === attempt.resource ? undefined : spelling,
      account: attempt.account,
      // The seal of a summary binds it, so that another route with the same command cannot use the approval.
      route: attempt.routeId,
      undecided_route: attempt.undecidedRoute,
      // Other routes compare a version column of their own.
      is_protected: attempt.protection,
      check_statements: true,
      positions: attempt.positions,
      check_positions: attempt.checkPositions === true ? "rows" : attempt.checkPositions,
      expected_versions: this.#expectedVersions(),
      leeway_ms: settings.leewayMs,
      retention_ms: settings.retentionMs,
      now_unix_ms: settings.clock?.(),
      approval: JSON.stringify(attempt.approval),
      business_key: attempt.businessKey,
      other_fingerprints: attempt.otherFingerprints,
      further_actions: attempt.further?.further_actions,
      covers: attempt.further?.covers,
      disregards_independent: attempt.disregardsIndependent,
      atomic: attempt.atomic || undefined,
      summary: attempt.summary,
      denied: attempt.summary ? attempt.denied : undefined,
      preview: attempt.preview || undefined,
      alone: attempt.alone,
      deadline_ms: attempt.effect?.deadlineMs,
      lookup: attempt.effect?.lookup,
    };
  }
}
