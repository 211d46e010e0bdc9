/** Sequelize would run its hooks after a redirected handler's own commit, which only releases a savepoint. */
import { debugGuard, warnAboutSetup } from "../../common/diagnostics.js";
import { loadedModules } from "../../common/modules.js";
import { currentInterceptor } from "../../database/interception.js";

interface Transaction {
  afterCommit?: (this: Transaction, hook: unknown) => unknown;
}

const patched = new WeakSet<Transaction>();

export function patchSequelize(): void {
  for (const { prototype } of loadedModules<{ prototype?: Transaction }>("sequelize/lib/transaction.js")) {
    const afterCommit = prototype?.afterCommit;
    if (!afterCommit) {
      warnAboutSetup(
        "this version of Sequelize has no `Transaction.afterCommit`, so its hooks can run before the guard " +
          "commits; start such tasks once the response has finished",
      );
      continue;
    }
    if (patched.has(prototype)) continue;
    patched.add(prototype);
    debugGuard("patched Sequelize's `afterCommit`");

    prototype.afterCommit = function (hook) {
      const interceptor = currentInterceptor();
      if (!interceptor || typeof hook !== "function") return afterCommit.call(this, hook);
      debugGuard("a Sequelize hook waits for the guard's commit");
      return afterCommit.call(this, () => interceptor.afterCommit(() => hook.call(this, this)));
    };
  }
}
