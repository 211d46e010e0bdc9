/** The free text in a receipt. */

const MAX_TEXT_BYTES = 256;
const SHORT_ASCII = new RegExp(`^[ -~]{0,${MAX_TEXT_BYTES}}$`);

/** Returns a text as the cluster accepts it: short, on one line, and not empty. */
export function receiptText(text: string | undefined): string | undefined {
  if (!text || SHORT_ASCII.test(text)) return text || undefined;
  const line = text.toWellFormed().replace(/\p{Control}/gu, " ");
  return line.slice(0, new TextEncoder().encodeInto(line, new Uint8Array(MAX_TEXT_BYTES)).read);
}
