// An ESLint rule that keeps the imports between the folders of `src` pointing one way.
import { dirname, relative, resolve, sep } from "node:path";

const SRC = resolve(import.meta.dirname, "src");

// The lowest layer comes first. A layer includes its subfolders, unless they are listed too.
// The folders of one layer cannot import each other.
const LAYERS = [
  ["common"],
  ["transport"],
  ["request"],
  ["lease"],
  ["keys"],
  ["job"],
  ["once", "retry"],
  ["."],
  ["guard/common"],
  ["guard/database"],
  ["guard/upgrade"],
  ["guard/cluster"],
  ["guard/write"],
  ["guard/route"],
  ["guard/protection"],
  ["guard/endpoint"],
  ["guard/express", "guard/fastify", "guard/hono", "guard/graphql"],
  ["agents/common"],
  ["agents/conversation"],
  ["agents/history"],
  ["agents/checks"],
  ["agents/execution"],
  ["agents/frameworks"],
  ["guard", "agents"],
];

function layerOf(path) {
  const folder = dirname(path).replaceAll(sep, "/");
  const rank = LAYERS.findIndex((folders) => folders.includes(folder));
  return rank < 0 ? layerOf(folder) : { folder, rank };
}

export default {
  create(context) {
    const own = layerOf(relative(SRC, context.filename));

    function check({ source, importKind, exportKind }) {
      // The build erases `import type`, so a part can still name the `Lease` or `Attempt` that it is given.
      if (!source?.value.startsWith(".") || (importKind ?? exportKind) === "type") return;

      const { folder, rank } = layerOf(relative(SRC, resolve(dirname(context.filename), source.value)));
      if (folder === own.folder || rank < own.rank) return;
      context.report({
        node: source,
        message: `src/${own.folder} can import only types from src/${folder}; move the value to a lower layer`,
      });
    }
    return { ImportDeclaration: check, ExportNamedDeclaration: check, ExportAllDeclaration: check };
  },
};
