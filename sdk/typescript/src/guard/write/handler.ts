/** The call of a handler within the guard's transaction. */
import type { GuardResponse } from "../common/response.js";
import { Join } from "../database/join.js";
import { HAS_ENDED, type Session } from "../database/session.js";
import { Redirect } from "../superseded/redirect.js";
import type { Attempt } from "./attempt.js";
import type { Engine } from "./engine.js";
import { withoutInnerRoutes } from "./inner-routes.js";

export type HandlerServices = Pick<Engine, "pool" | "settings" | "routed" | "databases">;

/**
 * Runs a handler with every means of reaching the session, and then ends the session.
 * `committed` resolves after the transaction, with whether the handler's changes were committed.
 */
export async function runHandler<Result extends { response: GuardResponse }>(
  { pool, settings, routed, databases }: HandlerServices,
  session: Session,
  { protection, request, summary }: Pick<Attempt, "protection" | "request" | "summary">,
  committed: Promise<boolean>,
  handler: () => Promise<Result>,
): Promise<Result> {
  const redirect = protection && settings.redirect ? new Redirect(session, pool, committed) : undefined;
  const join = redirect ?? (protection && new Join(session));
  const binding = databases.bind(request, () => (join ?? session).client(), committed);

  const view = binding.confinedPool(pool, HAS_ENDED);
  const run = () => routed.run(view, () => join?.run(handler) ?? handler());
  const [result] = await Promise.allSettled([summary ? withoutInnerRoutes(run) : run()]);
  session.end();
  binding.end();

  // The handler's own error handling would hide why the write was rejected, or what the owner has to correct.
  session.checkRejection();
  if (join) session.checkMisuse();
  if (result.status === "rejected") throw result.reason;

  if (result.value.response.status < 400) {
    session.check();
    await redirect?.restoreSettings();
  }
  return result.value;
}
