/**
 * Notices that a handler commits twice for a person, whose request the guard otherwise leaves alone. This only watches
 * the driver, and counts the commits that would be real for an agent: the explicit ones that follow a change.
 */
import type { Client, QueryResult } from "pg";

const FIRST_WORDS = /^\s*(\w+)(?:\s+(?:work\s+|transaction\s+)?(to)\b)?/i;
const BEGINS = ["begin", "start"];
const CHANGES = ["insert", "update", "delete", "merge"];
const COMMITS = ["commit", "end"];

export class CommitCount {
  /** The clients with an open transaction, and whether that has changed anything. */
  readonly #open = new Map<object, boolean>();
  /** A pool lends any of its clients, so commits are counted by database. */
  readonly #databases = new Set<string>();

  constructor(private readonly onSecondCommit: () => void) {}

  /** Sees a statement before it is sent. For a commit of changes, returns the function that takes its result. */
  note(client: object, text = ""): ((result: unknown) => void) | undefined {
    const [, first = "", toSavepoint] = FIRST_WORDS.exec(text) ?? [];
    const word = first.toLowerCase();
    const hasChanges = this.#open.get(client);
    if (BEGINS.includes(word)) this.#open.set(client, false);
    else if (CHANGES.includes(word) && this.#open.has(client)) this.#open.set(client, true);
    else if (COMMITS.includes(word) || (word === "rollback" && !toSavepoint)) this.#open.delete(client);

    if (!hasChanges || !COMMITS.includes(word)) return undefined;
    return (result) => this.#noteCommit(client as Client, result as QueryResult | undefined);
  }

  #noteCommit(client: Client, result: QueryResult | undefined): void {
    // PostgreSQL takes the commit of a failed transaction for a rollback.
    if (result?.command !== "COMMIT") return;

    const database = `${client.host}:${client.port}/${client.database}`;
    if (this.#databases.has(database)) this.onSecondCommit();
    this.#databases.add(database);
  }
}
