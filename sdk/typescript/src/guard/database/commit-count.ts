/**
 * Notices that a handler commits twice for a person, whose request the guard otherwise leaves alone. This only watches
 * the driver, and counts the commits that would be real for an agent: the explicit ones that follow a change.
 */
import type { Client } from "pg";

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

  note(client: object, text: string): void {
    const [, first = "", toSavepoint] = FIRST_WORDS.exec(text) ?? [];
    const word = first.toLowerCase();
    if (BEGINS.includes(word)) this.#open.set(client, false);
    else if (CHANGES.includes(word) && this.#open.has(client)) this.#open.set(client, true);
    else if (word === "rollback" && !toSavepoint) this.#open.delete(client);
    else if (COMMITS.includes(word)) this.#noteCommit(client as Client);
  }

  #noteCommit(client: Client): void {
    const hasChanges = this.#open.get(client);
    this.#open.delete(client);
    if (!hasChanges) return;

    const database = `${client.host}:${client.port}/${client.database}`;
    if (this.#databases.has(database)) this.onSecondCommit();
    this.#databases.add(database);
  }
}
