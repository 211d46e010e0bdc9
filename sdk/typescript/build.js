// Builds `dist` as CommonJS, which both `require` and `import` load, so that a process has one copy of each class.
// It does not check types; `npm run lint` does.
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join, relative, resolve } from "node:path";

// `import` would first scan the whole compiler for its exports.
const ts = createRequire(import.meta.url)("typescript");

const SQL = "../../crates/guard/sql";

function filesIn(directory) {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => resolve(entry.parentPath, entry.name));
}

function compile(files) {
  const { config } = ts.readConfigFile("tsconfig.json", ts.sys.readFile);
  const { fileNames, options } = ts.parseJsonConfigFileContent(config, ts.sys, resolve("."), {
    module: ts.ModuleKind.CommonJS,
    moduleResolution: ts.ModuleResolutionKind.Bundler,
    esModuleInterop: true,
    verbatimModuleSyntax: false,
    noCheck: true,
  });
  const program = ts.createProgram(fileNames, options);
  const { diagnostics } = program.emit(undefined, (path, text) => files.set(resolve(path), text));
  const errors = [...program.getSyntacticDiagnostics(), ...diagnostics];
  if (errors.length > 0) throw new Error(ts.formatDiagnostics(errors, ts.createCompilerHost(options)));
}

const files = new Map([[resolve("dist/package.json"), '{ "type": "commonjs" }\n']]);
compile(files);
// A bundler follows imports, but does not copy files that are read at run time.
const scripts = filesIn(SQL)
  .sort()
  .map((path) => [relative(SQL, path), readFileSync(path, "utf8")]);
files.set(
  resolve("dist/guard/database/scripts.js"),
  `exports.SCRIPTS = ${JSON.stringify(Object.fromEntries(scripts))};\n`,
);
// npm does not pack symlinks, so the files that the package shares with the repository are copied.
for (const path of filesIn(SQL)) files.set(resolve("dist/sql", relative(SQL, path)), readFileSync(path));
for (const name of ["LICENSE-APACHE", "LICENSE-MIT"])
  files.set(resolve("dist", name), readFileSync(join("../..", name)));

// Each file is replaced atomically, because a test may be loading it, and another build may be running.
// New files come first, so that no module refers to one that is still missing.
for (const [path, content] of [...files].sort(([a], [b]) => existsSync(a) - existsSync(b))) {
  const temporary = `${path}.${process.pid}.tmp`;
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(temporary, content);
  renameSync(temporary, path);
}
for (const path of filesIn("dist")) {
  if (!files.has(path) && !path.endsWith(".tmp")) rmSync(path, { force: true });
}
