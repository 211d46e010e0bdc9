// Loading undici's entry point would replace the dispatcher of the application's `fetch`.
// Bun also has its own "undici", which cannot send requests.
import type { Agent } from "undici";
import request from "undici/lib/api/api-request.js";
import buildConnector from "undici/lib/core/connect.js";
import BareAgent from "undici/lib/dispatcher/agent.js";
import { messageOf, RingfenceError } from "../common/errors.js";
import { NotSent } from "./send.js";
import { Multiplexer } from "./multiplexer.js";
import type { Settings } from "./settings.js";
import { isCertificateRejected, type Tls } from "./tls.js";

const POOLED_CONNECTIONS = 64;
const CONNECT_TIMEOUT_MS = 3000;

/** The connections to a cluster, and the node to try first. A client shares them with its runs. */
export class Nodes {
  readonly urls: readonly string[];
  readonly dir?: string;
  readonly timeoutMs: number;
  readonly compactGrants: boolean;
  readonly tls: Tls;
  readonly pooled: Agent;
  /** For renewals, which must not queue behind other calls, and for waits and streams, which would block them. */
  readonly unlimited: Agent;
  readonly #multiplexers: Multiplexer[];
  preferred = 0;
  closed = false;

  constructor({ urls, dir, timeoutMs, compactGrants, tls }: Settings) {
    this.urls = urls;
    this.dir = dir;
    this.timeoutMs = timeoutMs;
    this.compactGrants = compactGrants;
    this.tls = tls;
    const options = { connect: connectorFor(tls), headersTimeout: 0, bodyTimeout: 0 };
    this.pooled = createAgent({ ...options, connections: POOLED_CONNECTIONS });
    this.unlimited = createAgent(options);
    this.#multiplexers = urls.map((url) => new Multiplexer(url, options.connect));
  }

  url(node: number): string {
    return this.urls[node % this.urls.length]!;
  }

  multiplexer(node: number): Multiplexer {
    return this.#multiplexers[node % this.urls.length]!;
  }

  avoid(node: number): void {
    this.multiplexer(node).retire();
    if (this.preferred === node) this.preferred = (node + 1) % this.urls.length;
  }

  async close(): Promise<void> {
    this.closed = true;
    for (const multiplexer of this.#multiplexers) multiplexer.close();
    await Promise.all([this.pooled.destroy(), this.unlimited.destroy()]);
  }
}

function createAgent(options: Agent.Options): Agent {
  return Object.assign(new BareAgent(options), { request });
}

function connectorFor(tls: Tls): buildConnector.connector {
  let secureContext: ReturnType<Tls["context"]>;
  let connector: buildConnector.connector | undefined;
  return (target, done) => {
    const previous = secureContext;
    secureContext = tls.context();
    // A new connector also has no sessions to resume, which would skip the new certificates.
    if (!connector || secureContext !== previous) {
      // The frame protocol uses this connector too, and a node would not expect it after negotiating HTTP/2.
      connector = buildConnector({ secureContext, timeout: CONNECT_TIMEOUT_MS, allowH2: false });
    }
    return connector(target, (error, socket) => {
      if (error) return done(new NotSent(messageOf(error), { cause: error }), null);
      // Node leaves the socket open after a TLS alert, and undici would report only the end that follows.
      socket.once("error", (cause: Error) => isCertificateRejected(cause) && socket.destroy(cause));
      done(null, socket);
    });
  };
}

export function closedError(): RingfenceError {
  return new RingfenceError("closed", "the client is closed; create a new one");
}
