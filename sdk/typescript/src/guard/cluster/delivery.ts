/** The delivery of receipts from the outbox. A claim reserves a batch, so no connection waits for the cluster. */
import { randomUUID } from "node:crypto";
import type { Client } from "../../client.js";
import { ApiError, messageOf } from "../../common/errors.js";
import { call } from "../database/calls.js";
import { DEADLINE_MS, callAlone } from "../database/transactions.js";
import { fromSigned } from "../upgrade/signed-receipts.js";
import type { Engine } from "../write/engine.js";
import type { Realm } from "./fences.js";
import { claimsOf, parseToken } from "./jws.js";
import { UNSIGNED_TOPIC } from "./receipts.js";

const MAX_BATCH = 256;
/** A node accepts 256 KiB by default, and the last receipt of a batch can exceed this limit. */
const MAX_BATCH_BYTES = 192 * 1024;
const SEND_TIMEOUT_MS = 5000;
const CLAIM_MS = 20_000;

interface Message {
  number: number;
  topic: string;
  body: string;
}

interface Receipt {
  number: number;
  body: unknown;
}

/** The state of the outbox after a batch. `claimed` means that its other receipts are with other processes. */
export type Backlog = "none" | "claimed" | "more";

export class Delivery {
  readonly #claimant = randomUUID();

  constructor(
    private readonly engine: Pick<Engine, "pool" | "report">,
    private readonly client: Pick<Client, "request">,
    private readonly realm: Realm,
    private readonly signal?: AbortSignal,
  ) {}

  async sendBatch(): Promise<Backlog> {
    const { pool } = this.engine;
    const lastStart = performance.now() + CLAIM_MS - SEND_TIMEOUT_MS;
    const claim = call("ringfence.claim_messages", {
      of_cluster: this.realm.cluster,
      of_tenant: this.realm.tenant,
      of_topic: "ringfence/receipts",
      of_claimant: this.#claimant,
      max_count: MAX_BATCH,
      claim_ms: CLAIM_MS,
      in_order: false,
      max_bytes: MAX_BATCH_BYTES,
    });
    const { messages, pending } = await callAlone<{ messages: Message[]; pending: number }>(
      pool,
      claim,
      DEADLINE_MS,
    );
    if (messages.length === 0) return pending > 0 ? "claimed" : "none";

    /** The receipts that the cluster has decided on, with the reason if it has rejected one. */
    const outcomes = new Map<number, string | undefined>();
    try {
      await this.#send(decode(messages, outcomes), outcomes, lastStart);
    } finally {
      await this.#end(messages, outcomes);
    }
    return pending > outcomes.size || pending === MAX_BATCH ? "more" : "none";
  }

  async #send(
    receipts: Receipt[],
    outcomes: Map<number, string | undefined>,
    lastStart: number,
  ): Promise<void> {
    try {
      const { rejected } = await this.#post<{ rejected: { index: number; detail: string }[] }>(
        "/v1/audit/batch",
        {
          receipts: receipts.map(({ body }) => body),
        },
      );
      for (const { number } of receipts) outcomes.set(number, undefined);
      for (const { index, detail } of rejected) outcomes.set(receipts[index]!.number, detail);
      return;
    } catch (error) {
      // The node has a lower limit, or is not upgraded yet, or cannot even parse one of the receipts.
      if (!hasStatus(error, 400, 404, 413)) throw error;
    }

    for (const { number, body } of receipts) {
      if (performance.now() > lastStart) return;
      try {
        await this.#post("/v1/audit", body);
        outcomes.set(number, undefined);
      } catch (error) {
        if (!hasStatus(error, 400, 413)) throw error;
        outcomes.set(number, messageOf(error));
      }
    }
  }

  #post<T>(path: string, body: unknown): Promise<T> {
    return this.client.request<T>("POST", path, { body, signal: this.signal, timeoutMs: SEND_TIMEOUT_MS });
  }

  async #end(messages: Message[], outcomes: Map<number, string | undefined>): Promise<void> {
    const lists = { delivered: [] as string[], released: [] as string[], invalid: [] as string[] };
    for (const { number } of messages) {
      const problem = outcomes.get(number);
      if (!outcomes.has(number)) lists.released.push(String(number));
      else (problem === undefined ? lists.delivered : lists.invalid).push(String(number));
    }
    const end = call("ringfence.end_messages", { of_claimant: this.#claimant, ...lists });
    await callAlone(this.engine.pool, end, DEADLINE_MS);

    for (const [number, problem] of outcomes) {
      if (problem === undefined) continue;
      this.engine.report(
        `receipt ${number} is invalid, and was moved to the outbox topic ringfence/receipts/invalid: ${problem}`,
      );
    }
  }
}

/** Gives a malformed receipt its outcome at once. */
function decode(messages: Message[], outcomes: Map<number, string | undefined>): Receipt[] {
  return messages.flatMap(({ number, topic, body }) => {
    try {
      if (topic === UNSIGNED_TOPIC) return { number, body: JSON.parse(body) as unknown };
      return { number, body: fromSigned(claimsOf(parseToken("ringfence-receipt+jwt", body))) };
    } catch (error) {
      outcomes.set(number, messageOf(error));
      return [];
    }
  });
}

function hasStatus(error: unknown, ...statuses: number[]): boolean {
  return error instanceof ApiError && statuses.includes(error.status ?? 0);
}
