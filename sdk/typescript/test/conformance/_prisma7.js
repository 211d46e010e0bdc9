// Prisma 7 and the copy of `pg` that it uses. `scripts/setup prisma` installs them.
import { createRequire } from "node:module";

const require = createRequire(new URL("../../../../tests/e2e/guard/prisma/stack/", import.meta.url));

export const pg = require("pg");
export const { PrismaPg } = require("@prisma/adapter-pg");
export const { PrismaClient } = require("@prisma/client");
