import { Conflict } from "../common/errors.js";
import { fingerprint } from "../common/fingerprint.js";
import type { Operation } from "../common/types.js";
import type { Intent } from "../once/intent.js";
import type { Outcome } from "../once/outcome.js";
import type { Api } from "../transport/api.js";
import { findByKey, hasStarted } from "../transport/operations.js";
import type { Binding, IntentStore, LaneId, Stored } from "./intent-store.js";

interface Lane extends LaneId {
  key: string;
  started?: Stored<"started">;
  outcome?: Stored<"outcome">;
}

/** An earlier execution of the same call. */
export interface Earlier {
  /** The idempotency key that it used, if that was recorded. */
  key?: string;
  outcome?: Outcome;
}

const recordOf = (lane: Lane) => lane.started ?? lane.outcome;

/**
 * An intent store's records about one call.
 *
 * They outrank the cluster, which does not know a key after a restore or under another principal. They never stand
 * in for a call to another cluster or tenant.
 */
export class Records {
  readonly #slot: string;
  readonly #command: string;
  /** The lane in which this call has created, or tried to create, the `started` record. */
  #begun?: LaneId;
  #firstKey = "";

  static async open(api: Api, store: IntentStore, intent: Intent): Promise<Records> {
    return new Records(api, store, intent, (await api.jwks({ signal: intent.signal })).cluster);
  }

  private constructor(
    private readonly api: Api,
    private readonly store: IntentStore,
    private readonly intent: Intent,
    private readonly cluster: string,
  ) {
    const { resource, action, command } = intent.request;
    this.#slot = `${action} ${intent.slot}`;
    this.#command = fingerprint({ tenant: "", resource, action, command });
  }

  /** Returns the key with which to claim the operation. Call it first. */
  async key(): Promise<string> {
    this.#firstKey = await this.store.key(this.#slot);
    const lanes = await this.#lanes();
    const local = lanes.filter((lane) => recordOf(lane)?.binding?.cluster === this.cluster);
    if (local.length === 0) this.#checkNotElsewhere(lanes);
    const localKeys = local.map((lane) => recordOf(lane)!.binding!.key);
    const unbound = lanes.find((lane) => !recordOf(lane)?.binding);
    const usual = localKeys[0] ?? unbound?.key;
    const isLegacy = lanes.length === 1 && unbound && recordOf(unbound);
    if (isLegacy && !(await findByKey(this.api, unbound.key, this.intent.signal)))
      throw this.#unknownLegacy();
    if (usual && lanes.length === 1) return usual;
    // The operation may have been claimed before another cluster took the lane of its key.
    for (const key of new Set([...localKeys, ...lanes.map((lane) => lane.key)]))
      if (await findByKey(this.api, key, this.intent.signal)) return key;
    return usual ?? this.store.laneKey({ slot: this.#slot, index: lanes.length });
  }

  /** Returns the earlier execution, if there was one. Throws `Conflict` if the records forbid this call. */
  async earlier(operation: Operation): Promise<Earlier | undefined> {
    const lane = this.#home(await this.#lanes(), operation);
    const record = lane && recordOf(lane);
    if (!record) return undefined;
    const { started, outcome } = lane;
    const key = record.binding?.key;
    if (record.binding && record.binding.command !== this.#command) throw this.#otherCommand();
    if (record.binding && (!outcome || outcome.binding)) return { key, outcome: outcome?.value };
    // The store was read after the operation, which a process that writes unbound records may have started since.
    if (!hasStarted(operation) && !hasStarted(await this.api.getOperation(operation.id)))
      throw this.#unknownLegacy();
    const isSame = started?.value === operation.id && outcome?.value.fingerprint === operation.fingerprint;
    return { key, outcome: isSame ? outcome.value : undefined };
  }

  /** Returns the outcome of this command in this cluster, for when the cluster has evicted its operation. */
  async evicted(): Promise<{ id: string; key: string; outcome: Outcome } | undefined> {
    for (const { started, outcome } of await this.#lanes()) {
      if (started && outcome?.binding?.cluster === this.cluster && outcome.binding.command === this.#command)
        return { id: started.value, key: outcome.binding.key, outcome: outcome.value };
    }
    return undefined;
  }

  /** Records that the function is about to run. Returns false if an earlier execution has done so. */
  async begin(operation: Operation): Promise<boolean> {
    for (;;) {
      const lanes = await this.#lanes();
      if (this.#home(lanes, operation)) return false;
      const lane = lanes.find((each) => !recordOf(each)) ?? { slot: this.#slot, index: lanes.length };
      if (lane.index === lanes.length) await this.store.laneKey(lane);
      this.#begun = lane;
      const record = { value: operation.id, binding: this.#binding(operation) };
      if (await this.store.create(lane, "started", record)) return true;
      this.#begun = undefined;
    }
  }

  /** Removes the record that this call's `begin` wrote. */
  async retract({ id }: Operation): Promise<void> {
    const lane = this.#begun;
    this.#begun = undefined;
    if (lane && (await this.store.read(lane, "started"))?.value === id)
      await this.store.remove(lane, "started");
  }

  /** Records the outcome of an execution that the store shows as started. Returns whether this call wrote it. */
  async finish(operation: Operation, outcome: Outcome): Promise<boolean> {
    const lane = this.#home(await this.#lanes(), operation);
    // A record without a binding may be that of another cluster's operation.
    if (!lane?.started || !(lane.started.binding || lane.started.value === operation.id)) return false;
    return this.store.create(lane, "outcome", { value: outcome, binding: this.#binding(operation) });
  }

  async #lanes(): Promise<Lane[]> {
    const lanes: Lane[] = [];
    for (let index = 0; ; index++) {
      const id = { slot: this.#slot, index };
      const key = index === 0 ? this.#firstKey : (await this.store.read(id, "key"))?.value;
      if (!key) return lanes;
      const [started, outcome] = [await this.store.read(id, "started"), await this.store.read(id, "outcome")];
      lanes.push({ ...id, key, started, outcome });
    }
  }

  /** Returns the lane whose records are, or may be, about the operation's cluster and tenant. */
  #home(lanes: Lane[], { tenant }: Operation): Lane | undefined {
    const home = lanes.find((lane) => {
      const record = recordOf(lane);
      const { binding } = record ?? {};
      return record && (!binding || (binding.cluster === this.cluster && binding.tenant === tenant));
    });
    if (!home) this.#checkNotElsewhere(lanes);
    return home;
  }

  /** A rebuilt cluster, whose effect has happened, looks like a second one, whose effect has not. */
  #checkNotElsewhere(lanes: Lane[]): void {
    const bindings = lanes.map((lane) => recordOf(lane)?.binding);
    const other = bindings.find((binding) => binding?.command === this.#command);
    if (other)
      throw this.#mismatch(
        `shows this command as started in cluster ${other.cluster}, tenant ${other.tenant}`,
      );
  }

  #binding({ tenant, key }: Operation): Binding {
    return { cluster: this.cluster, tenant: tenant!, command: this.#command, key };
  }

  #mismatch(problem: string): Conflict {
    return new Conflict(
      "store_mismatch",
      `the slot "${this.#slot}" in ${this.store.directory} ${problem}; use one store per cluster, or a new slot`,
    );
  }

  #unknownLegacy(): Conflict {
    return this.#mismatch("has a record of an execution that this cluster does not know; check the target");
  }

  #otherCommand(): Conflict {
    return new Conflict(
      "fingerprint_conflict",
      `the slot "${this.#slot}" was used for another command; use a new slot`,
    );
  }
}
