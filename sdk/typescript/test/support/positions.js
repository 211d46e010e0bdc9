const EPOCHS = { X: "e".repeat(20), Y: "f".repeat(20), Z: "f".repeat(11) + "e".repeat(9) };

/** Replaces the abbreviations of read positions, which sdk/vectors/README.md explains. */
export function expandPositions(text) {
  const epochOf = (name) => EPOCHS[name] ?? `1${name.toLowerCase().repeat(19)}`;
  return text.replace(/([A-DX-Z])(\d)/g, (_, epoch, age) => `${epochOf(epoch)}.${age.padStart(13, "0")}`);
}
