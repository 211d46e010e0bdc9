// JSON parsing that does not round numbers: an approver must see the amount that the agent sent.

/** A number that JavaScript would print differently from its source. */
export class ExactNumber {
  /** @param {string} source */
  constructor(source) {
    this.source = source;
  }

  toString() {
    return this.source;
  }
}

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/**
 * @param {string} text
 * @returns {any}
 */
export function parseJson(text) {
  // Random, so that a document cannot imitate it.
  const marker = crypto.getRandomValues(new Uint32Array(4)).join("-");
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    token.startsWith('"') || String(Number(token)) === token ? token : `"${marker}${token}"`,
  );
  if (marked === text) return JSON.parse(text);
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(marker)
      ? new ExactNumber(value.slice(marker.length))
      : value,
  );
}

/**
 * Parses JSON for a request. `JSON.stringify` prints the result's numbers as they were typed.
 * @param {string} text
 */
export function parseExactly(text) {
  const { parse, rawJSON } = /** @type {any} */ (JSON);
  /** @type {(name: string, value: unknown, context: {source: string}) => unknown} */
  const keepNumber = (_, value, context) => (typeof value === "number" ? rawJSON(context.source) : value);
  return parse(text, keepNumber);
}
