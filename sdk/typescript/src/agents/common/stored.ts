/** The form in which the cluster stores the result of a call, or of one of its steps. */
import { shorten } from "./calls.js";

export const MAX_EXCERPT_BYTES = 300;

export interface Stored {
  /** Its name tells the wrapper's stored results from one that a person has given to `job resolve`. */
  ringfence_excerpt: string;
  value?: unknown;
  advances?: string[];
  /** Whether only a lookup has confirmed the write, so that the function may have reported a failure. */
  is_looked_up?: boolean;
  /** Digests of what the call has written. */
  on?: string[];
  /** The resource of the last write, if its target has named it. */
  resource?: string;
}

export function parseStored(text: string): Stored {
  const value = JSON.parse(text) as unknown;
  if (value === null) return { ringfence_excerpt: "" };
  if (typeof value === "object" && "ringfence_excerpt" in value) return value as Stored;
  return { ringfence_excerpt: shorten(text, MAX_EXCERPT_BYTES), value };
}
