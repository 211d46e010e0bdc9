import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";

// The build has erased the imports of types, which are harmless.
const DIST = join(import.meta.dirname, "../dist");

function importsOf(file) {
  const calls = readFileSync(join(DIST, file), "utf8").matchAll(/\brequire\("(\.[^"]+\.js)"\)/g);
  return [...calls].map(([, path]) => join(dirname(file), path));
}

test("no module imports itself through others", () => {
  const acyclic = new Set();
  function visit(file, importers) {
    if (acyclic.has(file)) return;
    const path = [...importers, file];
    assert.ok(!importers.includes(file), `import cycle: ${path.slice(path.indexOf(file)).join(" -> ")}`);
    for (const imported of importsOf(file)) visit(imported, path);
    acyclic.add(file);
  }

  assert.notDeepEqual(importsOf("index.js"), []);
  for (const file of globSync("**/*.js", { cwd: DIST })) visit(file, []);
});
