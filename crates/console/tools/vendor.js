// Copies the browser's libraries from node_modules to web/vendor. With --check, only reports differences.

import { existsSync, readFileSync, readdirSync, writeFileSync } from "node:fs";

const vendor = new URL("../web/vendor/", import.meta.url);
const read = (path) => readFileSync(new URL(`../node_modules/${path}`, import.meta.url), "utf8");

// The CSP allows no import map, so bare imports become relative.
const browserModule = (path) =>
  read(path)
    .replaceAll('from"preact"', 'from"./preact.js"')
    .replace(/^\/\/# sourceMappingURL=.*\n?/m, "");

const files = {
  "preact.js": browserModule("preact/dist/preact.mjs"),
  "preact.d.ts": 'export * from "preact";\n',
  "hooks.js": browserModule("preact/hooks/dist/hooks.mjs"),
  "hooks.d.ts": 'export * from "preact/hooks";\n',
  "htm.js": browserModule("htm/dist/htm.module.js"),
  "htm.d.ts": 'export { default } from "htm";\n',
  "LICENSE-preact.txt": read("preact/LICENSE"),
  "LICENSE-htm.txt": read("htm/LICENSE"),
};

if (process.argv.includes("--check")) {
  for (const name of new Set([...Object.keys(files), ...readdirSync(vendor)])) {
    const file = new URL(name, vendor);
    if (!existsSync(file) || readFileSync(file, "utf8") !== files[name]) {
      console.error(`web/vendor/${name} differs from the pinned packages; run \`npm run vendor\``);
      process.exitCode = 1;
    }
  }
} else {
  for (const [name, text] of Object.entries(files)) writeFileSync(new URL(name, vendor), text);
}
