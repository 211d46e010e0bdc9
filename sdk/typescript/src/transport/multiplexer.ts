/**
 * Sends a busy client's writes to a node over one connection, with all those of a turn of the event loop in one packet.
 * That saves both sides a system call and an HTTP message for each.
 *
 * A connection carries no request until the node has replied to its greeting. Until then, and behind an HTTP proxy,
 * calls use HTTP, which therefore also reports every failure to connect.
 */
import { channel } from "node:diagnostics_channel";
import type { Socket } from "node:net";
import timers from "node:timers";
import type { buildConnector } from "undici";
import { type Send, NotSent } from "./send.js";
import {
  giveUpFrame,
  GREETING,
  GREETING_REPLY,
  requestFrame,
  type RequestParts,
  ResponseParser,
} from "./frames.js";

/** A program that makes fewer calls would gain less than the connection costs. */
const CALLS_BEFORE_CONNECTING = 32;
/** A proxy logs each greeting as a bad request, so the tries soon become rare. */
const BACKOFF_FACTOR = 32;
/** Further calls queue for an HTTP connection, so that one client cannot use up a node's limit of requests. */
const MAX_CALLS = 256;
/** As long as undici keeps an idle connection. */
const SILENCE_MS = 4000;

/** Tracers find HTTP requests here, and would miss a frame. */
const httpRequests = channel("undici:request:create");
// A program's tests can replace the module's function with a fake timer, which would hold every packet back.
const { setImmediate } = timers;

/** The multiplexed connections to one URL. At most one of them takes new calls. */
export class Multiplexer {
  readonly #url: URL;
  readonly #open = new Set<Connection>();
  #current?: Connection;
  #interval = CALLS_BEFORE_CONNECTING;
  #callsLeft: number;

  constructor(
    url: string,
    private readonly connect: buildConnector.connector,
  ) {
    this.#url = new URL(url);
    // Only a reverse proxy has a path.
    this.#callsLeft = this.#url.pathname === "/" ? this.#interval : Infinity;
  }

  /** Returns false if the request must use HTTP. */
  dispatch(request: RequestParts, send: Send): boolean {
    if (httpRequests.hasSubscribers) return false;

    if (this.#current?.isRetired) {
      this.#interval = this.#current.isRefused ? this.#interval * BACKOFF_FACTOR : CALLS_BEFORE_CONNECTING;
      this.#callsLeft = this.#interval;
      this.#current = undefined;
    }
    if (this.#current) return this.#current.dispatch(request, send);

    if (--this.#callsLeft === 0) {
      const connection = new Connection(this.#url, this.connect, () => this.#open.delete(connection));
      this.#open.add((this.#current = connection));
    }
    return false;
  }

  /** Keeps later calls off the connection. Behind a TCP load balancer, another one can reach a healthy node. */
  retire(): void {
    this.#current?.retire();
  }

  close(): void {
    this.#current = undefined;
    this.#callsLeft = Infinity;
    for (const connection of this.#open) connection.close(new Error("the client is closed"));
  }
}

class Connection {
  isRetired = false;
  #isConfirmed = false;
  readonly #calls = new Map<number, Send>();
  /** The frames for the next packet, by their calls. */
  readonly #unsent = new Map<number, Buffer>();
  readonly #parser = new ResponseParser();
  #socket?: Socket;
  #greetingReply = Buffer.alloc(0);
  #lastCall = 0;

  constructor(
    { host, hostname, protocol, port }: URL,
    connect: buildConnector.connector,
    private readonly onClose: () => void,
  ) {
    const target = { host, hostname: hostname.replace(/^\[(.*)\]$/, "$1"), protocol, port };
    connect(target, (error, socket) => (error ? this.close(error) : this.#greet(socket)));
  }

  /** Whether the greeting was sent, and no node has replied. */
  get isRefused(): boolean {
    return this.#socket !== undefined && !this.#isConfirmed;
  }

  dispatch(request: RequestParts, send: Send): boolean {
    if (!this.#isConfirmed || this.#calls.size >= MAX_CALLS) return false;
    const call = (this.#lastCall = (this.#lastCall + 1) >>> 0);
    const frame = requestFrame(call, request);
    if (!frame) return false;

    this.#calls.set(call, send);
    this.#enqueue(call, frame);
    send.onRequestStart({ abort: (reason) => this.#abandon(call, reason) });
    return true;
  }

  /** Closes the connection once its calls have ended. */
  retire(): void {
    this.isRetired = true;
    if (this.#calls.size === 0) this.close(new Error("the connection is no longer used"));
  }

  close(error: Error): void {
    this.isRetired = true;
    this.#socket?.destroy();
    for (const [call, send] of this.#calls)
      send.onError(this.#unsent.has(call) ? new NotSent(error.message, { cause: error }) : error);
    this.#calls.clear();
    this.#unsent.clear();
    this.onClose();
  }

  #greet(socket: Socket): void {
    if (this.isRetired) return void socket.destroy();
    this.#socket = socket;
    // Each call has a timer, which keeps the process alive.
    socket.unref();
    socket.setTimeout(SILENCE_MS);
    socket.on("data", (chunk: Buffer) => (this.#isConfirmed ? this.#receive(chunk) : this.#confirm(chunk)));
    socket.on("timeout", () => this.retire());
    socket.on("error", (error) => this.close(error));
    for (const event of ["end", "close"])
      socket.on(event, () => this.close(new Error("the node has closed the connection")));
    socket.write(GREETING);
  }

  #confirm(chunk: Buffer): void {
    this.#greetingReply = Buffer.concat([this.#greetingReply, chunk]);
    if (this.#greetingReply.length < GREETING_REPLY.length) return;
    this.#isConfirmed = this.#greetingReply.equals(GREETING_REPLY);
    if (!this.#isConfirmed) this.retire();
  }

  #enqueue(call: number, frame: Buffer): void {
    if (this.#unsent.size === 0) setImmediate(() => this.#flush());
    this.#unsent.set(call, frame);
  }

  #flush(): void {
    if (this.#unsent.size === 0) return;
    const packet = Buffer.concat([...this.#unsent.values()]);
    this.#unsent.clear();
    this.#socket!.write(packet);
  }

  #receive(chunk: Buffer): void {
    try {
      for (const { call, status, isLast, body } of this.#parser.push(chunk)) {
        this.isRetired ||= isLast;
        // The call is missing if it has just been abandoned.
        this.#calls.get(call)?.onResponse(status, body);
        this.#calls.delete(call);
      }
    } catch (error) {
      return this.close(error as Error);
    }
    if (this.isRetired) this.retire();
  }

  #abandon(call: number, reason: Error): void {
    const send = this.#calls.get(call);
    if (!send) return;
    this.#calls.delete(call);
    if (!this.#unsent.delete(call)) this.#enqueue(call, giveUpFrame(call));
    send.onError(reason);
    if (this.isRetired) this.retire();
  }
}
