/** The guard's connection to its cluster. A service that also has other users starts without it. */
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../client.js";
import { messageOf } from "../../common/errors.js";
import { type GuardOptions, resolveSettings } from "../common/options.js";
import { Rejection } from "../common/rejection.js";
import type { Engine } from "../write/engine.js";
import { Background } from "./background.js";
import { reportOtherClusters } from "./history.js";
import { type KeySet, Keys } from "./keys.js";
import { Verifier } from "./verifier.js";

const KEY_FETCH_TIMEOUT_MS = 5000;
const RETRY_INTERVAL_MS = 1000;
/** Spares the first agents a 503 if the cluster is up. */
const STARTUP_WAIT_MS = 1000;

export class Link {
  /** The verifier of `localGrants`, which replaces that of the cluster. */
  local: Verifier | undefined;
  #verifier: Verifier | undefined;
  #needsSnapshot = false;
  #background: Background | undefined;
  #ownClient: Client | undefined;
  #connecting: Promise<void> | undefined;
  readonly #stop = new AbortController();

  constructor(
    private readonly engine: Engine,
    private readonly options: GuardOptions,
    private readonly tenant: string,
  ) {}

  /** The cluster's ID, once it is known. */
  get cluster(): string | undefined {
    return (this.local ?? this.#verifier)?.keys.cluster;
  }

  get lastEventAt(): Date | undefined {
    return this.#background?.lastEventAt;
  }

  /** Rejects the request until the guard knows the cluster's keys and revocations. */
  verifier(): Verifier {
    if (this.local) return this.local;
    if (this.#verifier && (this.lastEventAt || !this.#needsSnapshot)) return this.#verifier;
    throw new Rejection("busy", "the service has not reached its ringfence cluster yet; retry the request");
  }

  async connect(): Promise<void> {
    const { options } = this;
    if (!options.client && !options.jwks) this.#ownClient = new Client({ role: "target" });
    try {
      await this.#start(options.client ?? this.#ownClient);
    } catch (error) {
      await this.#disconnect();
      throw error;
    }
  }

  /** Resolves after the first try or a short wait, and keeps trying until it succeeds. */
  connectInBackground(): Promise<void> {
    return new Promise((resolve) => {
      setTimeout(resolve, STARTUP_WAIT_MS).unref();
      this.#connecting = this.#retry(resolve);
    });
  }

  async close(): Promise<void> {
    this.#stop.abort();
    await this.#disconnect();
    await this.#connecting;
  }

  async #retry(onTry: () => void): Promise<void> {
    const { signal } = this.#stop;
    let reported: string | undefined;
    while (!signal.aborted) {
      try {
        if (!this.local) return await this.connect();
      } catch (error) {
        if (!signal.aborted && messageOf(error) !== reported) {
          this.engine.report("failed to connect to the cluster, so agents get 503; retrying", error);
        }
        reported = messageOf(error);
      } finally {
        onTry();
      }
      await sleep(RETRY_INTERVAL_MS, undefined, { signal, ref: false }).catch(() => undefined);
    }
  }

  async #start(client: Client | undefined): Promise<void> {
    const { engine, options, tenant } = this;
    const { signal } = this.#stop;
    if (!options.jwks && !client?.hasToken) {
      throw new TypeError(
        "the guard has no `target` token, so a revoked lease could still write; " +
          "set RINGFENCE_DIR or RINGFENCE_TOKEN, or pass fixed keys as `jwks`",
      );
    }
    const { follow, hasReceipts, keyRefreshMs } = resolveSettings(options, client?.hasToken ?? false);
    const keys = this.#keys(options.jwks ?? (await client!.jwks({ signal })), client);
    const realm = { cluster: keys.cluster, tenant };
    await reportOtherClusters(engine, realm);
    signal.throwIfAborted();

    this.#background = client && new Background(engine, client, keys, realm);
    if (follow) await this.#background?.followFences();
    if (hasReceipts) this.#background?.sendReceipts();
    this.#background?.refreshKeys(keyRefreshMs);

    engine.settings.hasReceipts = hasReceipts;
    this.#needsSnapshot = follow && options.agent !== undefined;
    this.#verifier = new Verifier(keys, tenant);
  }

  #keys(initial: KeySet, client: Client | undefined): Keys {
    return new Keys(
      initial,
      async () => client?.jwks({ timeoutMs: KEY_FETCH_TIMEOUT_MS }) ?? initial,
      (error) => this.engine.report("failed to fetch the cluster's keys", error),
    );
  }

  async #disconnect(): Promise<void> {
    await this.#background?.stop();
    await this.#ownClient?.close();
  }
}
