/** One call of the function that `retryOnConflict` repeats. It has its own reads and writer ID, and at most one write. */
import { randomBytes } from "node:crypto";
import { AlreadyWritten, InvalidRequest, OutcomeUnknown, StepError, warnOnce } from "../common/errors.js";
import { copyOf } from "../job/responses.js";
import type { StepCall } from "../job/step.js";
import type { Lease } from "../lease.js";
import { evidenceOfError, isSuccess, flagUnsent, problemOf } from "../request/evidence.js";
import { fitHeaders } from "../request/header-budget.js";
import { MAX_DIRECT_READS, READ_POSITION } from "../request/position-header.js";
import { isWrite, keyOf, labelOf, type Prepared } from "../request/prepare.js";
import {
  hasOwnCondition,
  positionsIn,
  type RunReads,
  readsOf,
  type WritePositions,
} from "../request/reads.js";
import { urlOf } from "../request/remembered.js";
import type { RunningTry } from "../request/tries.js";
import { parseUrl } from "../request/url.js";
import { verdictOf } from "../request/verdict.js";
import { type Final, TryPositions } from "./positions.js";
import { sendUntilKnown } from "./resend.js";

/** A write that has got `stale_version` or `busy`, and has had no effect. */
export interface Conflict {
  request: Prepared;
  response: Response;
  /** `gateway` stands for a reason that the gateway's response states. */
  final?: Final | "gateway";
}

export class Try implements RunningTry {
  readonly id = randomBytes(16).toString("hex");
  hasEnded = false;
  /** The outcome of its last write, if that is a conflict. */
  conflict?: Conflict;
  /** Set if its write may have taken effect, although no response has shown that. */
  unknown?: OutcomeUnknown;
  readonly #positions = new TryPositions(this.id);
  readonly #run: RunReads;
  /** A service without read positions can still have given an ETag. */
  #hasRead = false;
  readonly #unjoinedWritesBefore: number;
  #final?: Final;
  #mayHaveWritten = false;
  #isWriting = false;
  /** Settles once every request that may be a write has ended. */
  #pending?: Promise<unknown>;

  constructor(
    readonly lease: Lease,
    private readonly step: StepCall | undefined,
    /** The key of an earlier write of which a send may still arrive. Under one key, at most one write takes effect. */
    public sharedKey: string | undefined,
  ) {
    this.#run = readsOf(lease.run);
    this.#unjoinedWritesBefore = this.#run.unjoinedWrites;
  }

  /** The value of `Ringfence-Call`, by which a gateway recognizes the requests of this try. */
  get callHeader(): string {
    return this.step?.reads?.usesDrafts === false ? `${this.id}; drafts=unused` : this.id;
  }

  refusal(message: string): Error {
    return flagUnsent(mistake(this.step !== undefined, message));
  }

  /** `began` is the moment of the request, from `order.tick`. */
  noteRead(address: string, response: Response, began: number): void {
    this.#hasRead = true;
    if (!URL.canParse(address)) return;
    const [read, { origin, pathname }] = [positionsIn(response), parseUrl(address)];
    this.#positions.noteRead(read, began, this.#run.order.tick());
    this.#run.remembered.noteRead(origin, pathname, read);
  }

  /** Keeps the try from ending before a request is known to be a read or its write. */
  waitFor(deciding: Promise<unknown>): void {
    this.#pending = Promise.allSettled([this.#pending, deciding]);
  }

  /** Waits for any write that the function has not awaited. */
  async end(): Promise<void> {
    for (let awaited; awaited !== this.#pending;) await (awaited = this.#pending);
    this.hasEnded = true;

    // Such a write can also be another task's, so it is not refused. It has the run's oldest position.
    if (!this.#hasRead && !this.#pending && this.#run.unjoinedWrites > this.#unjoinedWritesBefore)
      warnOnce(
        "the function of `retryOnConflict` has made no request while its run has written, so no conflict is retried",
        "if its client sends from a queue, create that client inside the function, with the `fetch` that it is given",
      );
  }

  /** Calls `send` with a request that may be a write, unless it would be the second. */
  write(
    isGateway: boolean,
    preparing: Promise<Prepared>,
    send: (preparing: Promise<Prepared>) => Promise<Response>,
  ): Promise<Response> {
    const earlier = this.#pending;
    const sending = preparing.then(async (request) => {
      // Only its response shows whether a POST to a gateway is a read, so those take turns.
      if (isGateway) await earlier;
      this.#checkMayWrite(request);
      return this.#send(isGateway, request, send);
    });
    this.#pending = Promise.allSettled([earlier, sending]);
    return sending;
  }

  #checkMayWrite(request: Prepared): void {
    const refuse = (why: string) =>
      this.refusal(`${labelOf(request)} was not sent, because the function of \`retryOnConflict\` ${why}`);
    const advice = "give each write a call of its own, because another try would repeat the first";
    if (this.hasEnded) throw refuse("has returned; await the write inside it");
    if (this.#mayHaveWritten) throw refuse(`has already made a write; ${advice}`);
    if (this.#isWriting) throw refuse(`is already writing; ${advice}`);
  }

  async #send(
    isGateway: boolean,
    request: Prepared,
    send: (preparing: Promise<Prepared>) => Promise<Response>,
  ): Promise<Response> {
    request.sharedKey = this.sharedKey;
    this.#isWriting = true;
    try {
      const response = await send(Promise.resolve(request));
      if (!isRead(response, isGateway)) await this.#noteResponse(request, response, isGateway);
      return response;
    } catch (error) {
      this.conflict = undefined;
      this.#mayHaveWritten ||= evidenceOfError(error) !== "rejected";
      if (this.#mayHaveWritten && error instanceof OutcomeUnknown) this.unknown = error;
      throw error;
    } finally {
      this.#isWriting = false;
    }
  }

  async #noteResponse(request: Prepared, response: Response, isGateway: boolean): Promise<void> {
    const { evidence, isConflict, bindsKey, isStored } = await verdictOf(
      response,
      request.hasLostSend ? "lost" : "none",
    );
    const { error } = await problemOf(response);
    this.conflict = undefined;
    this.#mayHaveWritten = evidence === "done" || evidence === "unknown";
    if (evidence === "done" && !isSuccess(response)) throw alreadyWritten(request, response);

    if (isStored) this.sharedKey = undefined;
    else if (bindsKey) this.sharedKey = keyOf(request);
    if (!isConflict) return;

    const isFinalAtGateway = response.headers.get("Ringfence-Conflict") === "final";
    const final = isGateway ? (isFinalAtGateway ? "gateway" : undefined) : this.#final;
    this.conflict = {
      request,
      response: await copyOf(response),
      final: error === "busy" ? undefined : final,
    };
  }

  /** Sends one request of its adapters, and resends a write whose response is lost. */
  exchange(request: Prepared, send: () => Promise<Response>): Promise<Response> {
    return isWrite(request.url, request.init) ? sendUntilKnown(this.lease, request, send) : send();
  }

  /** Returns the object that gives one write to a guard its positions. */
  newWrite(): WritePositions {
    let began = 0;
    return {
      prepare: (request) => {
        if (!began) this.#setPositions(request);
        began ||= this.#run.order.tick();
      },
      receive: ({ url }, response) => {
        if (isRead(response, false)) this.noteRead(url, response, began);
        else if (isSuccess(response)) this.#noteWritten(url, response);
        return Promise.resolve(false);
      },
      noteFailure: (error) => {
        if (error instanceof AlreadyWritten && error.written)
          this.#noteWritten(error.written.url, error.written);
      },
      end: () => {},
    };
  }

  #setPositions(request: Prepared): void {
    const [{ origin, pathname }, { headers }] = [parseUrl(request.url), request.init];
    const { remembered, actions } = this.#run;
    const drafts = this.step?.reads?.usesDrafts ? this.step.reads.drafts() : [];
    const { header, final } = this.#positions.choose(remembered.oldestOf(origin), drafts);
    actions.noteWrite(urlOf(origin, pathname));

    if (hasOwnCondition(headers)) {
      this.#final = final === "draft" ? final : this.#hasRead ? undefined : "unread";
      return void fitHeaders(headers);
    }

    this.#final = final;
    if (header) headers.set(READ_POSITION, header);
    if (header === null || !fitHeaders(headers))
      throw this.refusal(
        `${labelOf(request)} was not sent, because the function of \`retryOnConflict\` has read too many resources ` +
          `directly; a write can name at most ${MAX_DIRECT_READS}, or fewer with long IDs, so read them with a list`,
      );
  }

  /** The response shows the written row, and the write outdates the reads of the task that has made the call. */
  #noteWritten(url: string, response: Pick<Response, "headers">): void {
    const [{ origin }, { remembered }] = [parseUrl(url), this.#run];
    // After a first creation, the run has no older read with which it could undo the write, so it can take its ID.
    const reader = remembered.oldestOf(origin).length === 0 ? this.#run.newReader() : undefined;
    remembered.noteOwnWrite(origin, positionsIn(response), reader);
    this.#run.noteChanges(url, response, { step: this.step?.reads });
  }
}

/** Returns the error for a request or a call that the function of `retryOnConflict` must not make. */
export function mistake(isInStep: boolean, message: string): Error {
  return isInStep ? new StepError("invalid_step", message) : new InvalidRequest("invalid_field", message);
}

/** Only a write has a writer ID at a guard, and an operation at a gateway. */
function isRead(response: Response, isGateway: boolean): boolean {
  if (isGateway) return isSuccess(response) && !response.headers.has("Ringfence-Operation");
  const { isEmpty, writer } = positionsIn(response);
  return !isEmpty && !writer && !response.headers.has("Ringfence-Outcome") && response.ok;
}

function alreadyWritten(request: Prepared, { headers }: Response): AlreadyWritten {
  const error = new AlreadyWritten("", undefined, {
    key: keyOf(request),
    written: { url: request.url, headers },
  });
  error.message =
    `an earlier request with the key of ${labelOf(request)} has taken effect, but its response is not available; ` +
    "continue without it, or read the resources in this error's `created`";
  return error;
}
