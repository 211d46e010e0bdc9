// Copies the files that the package shares with the repository. npm does not pack symlinks.
import { cpSync } from "node:fs";

cpSync("../../crates/guard/sql", "dist/sql", { recursive: true });
for (const name of ["LICENSE-APACHE", "LICENSE-MIT"]) cpSync(`../../${name}`, `dist/${name}`);
