/**
 * By default, Bluebird runs all due callbacks in the asynchronous context of the first. An agent's statement would then
 * lose its mark, and a person's could get one.
 */
import { warnAboutSetup } from "../common/diagnostics.js";
import { loadedModules } from "../common/modules.js";

interface Bluebird {
  version?: string;
  config?(options: { asyncHooks: boolean }): unknown;
}

/** Makes each loaded copy keep the context of a callback. */
export function configureBluebird(): void {
  const files = ["release", "main"].map((directory) => `bluebird/js/${directory}/bluebird.js`);
  for (const library of files.flatMap((file) => loadedModules<Bluebird | undefined>(file))) {
    if (/^3\.([7-9]|\d\d)/.test(library?.version ?? "")) library?.config?.({ asyncHooks: true });
    else {
      warnAboutSetup(
        "a version of Bluebird before 3.7 is loaded, which runs one request's callbacks in the context of another; " +
          "if your routes use it, upgrade it, or an agent's change can pass unchecked and a person's can fail",
      );
    }
  }
}
