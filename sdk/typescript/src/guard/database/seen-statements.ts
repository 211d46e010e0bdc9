/** The statements of a direct read, which show whether it has read every table of its resource. */
import { AsyncLocalStorage } from "node:async_hooks";

const seen = new AsyncLocalStorage<Set<string> | undefined>();

/** Adds the text of each statement that `work` leads to to `statements`, if there are any to keep. */
export function seeingStatements<T>(statements: Set<string> | undefined, work: () => T): T {
  return statements ? seen.run(statements, work) : work();
}

export function noteStatement(text: string): void {
  seen.getStore()?.add(text);
}
