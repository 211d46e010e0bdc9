/** Puts text that another party has written into a message. */

/** Returns a JSON string on one line, whose content cannot pass for a part of the message around it. */
export function quoted(text: string): string {
  // JSON allows these in a string, but a reader can take them for the end of a line.
  return JSON.stringify(text).replaceAll("\u2028", "\\u2028").replaceAll("\u2029", "\\u2029");
}
