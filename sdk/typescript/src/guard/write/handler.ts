/** The call of a handler within the guard's transaction. */
import { HandlerMisuse } from "../common/held.js";
import type { GuardResponse } from "../common/response.js";
import { asRejection, isLockTimeout, isUnguardedChange } from "../database/database.js";
import { Join } from "../database/join.js";
import { type Tag, withTag } from "../database/tags.js";
import type { Session } from "../database/session.js";
import type { Attempt } from "./attempt.js";
import type { Engine } from "./engine.js";
import { withoutInnerRoutes } from "./inner-routes.js";

const WAITED =
  "a statement of the handler waited for a lock on a second connection, probably for a row that its own write " +
  "has locked; the handler and its helpers must take their database from `guard.db`";

export type HandlerServices = Pick<Engine, "pool" | "settings" | "databases" | "report">;

/** The ways in which a handler that has succeeded can have reached the database. */
export interface Usage {
  /** Whether it has not taken the guard's transaction. */
  hasSkippedTransaction?: boolean;
  /** Whether it has not used `pg` either, and yet has waited for something. */
  isUnseen?: boolean;
}

/** The tag of a handler's statements on other connections. It lasts until the write's transaction has ended. */
class HandlerTag implements Tag {
  /** The error that explains the handler's failure, if one of them has timed out. */
  timeout: Error | undefined;
  hasStatements = false;
  #isSet = true;

  constructor(
    private readonly session: Session,
    committed: Promise<boolean>,
  ) {
    void committed.then(() => (this.#isSet = false));
  }

  isSet(): boolean {
    return this.#isSet;
  }

  onStatement(): void {
    this.hasStatements = true;
  }

  readonly onError = (cause: unknown): void => {
    if (isUnguardedChange(cause)) this.session.fail(cause);
    // The message has no code that could be taken for `busy`, which a client would retry for ever.
    else if (isLockTimeout(cause)) this.timeout ??= new Error(`${WAITED} (${(cause as Error).message})`);
  };
}

/**
 * Runs a handler with every means of reaching the session, and then ends the session.
 * `committed` resolves after the transaction, with whether the handler's changes were committed.
 */
export async function runHandler<Result extends { response: GuardResponse }>(
  { databases, report }: HandlerServices,
  session: Session,
  { protection, request, summary, preview }: Partial<Attempt>,
  committed: Promise<boolean>,
  handler: () => Promise<Result>,
): Promise<Result & Usage> {
  const join = protection && new Join(session);
  const connect = () => (join ?? session).client();
  const binding = databases.bind(request, connect, committed, () => session.isDurable);

  // A queue may have resumed this request in the context of another, so the handler gets a tag of its own.
  const tag = new HandlerTag(session, committed);
  let hasWaited = false;
  const timed = async () => {
    const turn = setImmediate(() => (hasWaited = true));
    try {
      return await handler();
    } finally {
      clearImmediate(turn);
    }
  };
  const run = () => withTag(tag, () => join?.run(timed) ?? handler());
  const [result] = await Promise.allSettled([summary ? withoutInnerRoutes(run) : run()]);
  const ended = session.end();
  binding.end();
  await ended;

  // The handler's own error handling would hide why the write was rejected, or what the owner has to correct.
  session.checkRejection();
  session.checkMisuse();
  if (result.status === "fulfilled" && result.value.response.status < 400) {
    // The handler may have had a timeout of its own, and have expected it.
    if (tag.timeout) report("a handler has caught a lock timeout", tag.timeout);
    session.check();
    const hasSkippedTransaction = binding.handles.size === 0 && !session.hasRead;
    const isUnseen = hasSkippedTransaction && hasWaited && !tag.hasStatements;
    return { ...result.value, hasSkippedTransaction, isUnseen };
  }

  if (tag.timeout) throw tag.timeout;
  const reason: unknown = result.status === "rejected" ? result.reason : undefined;
  const isOwnFailure = !(reason instanceof HandlerMisuse) && !asRejection(reason);
  if (isOwnFailure && !summary && !preview) await session.commitAutocommitted();
  if (result.status === "rejected") throw reason;
  return result.value;
}
