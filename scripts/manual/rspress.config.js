// Run this through scripts/docs, which first fills MANUAL_DIR.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { searchIndex } from "./search-index.js";

const directory = process.env.MANUAL_DIR;

export default {
  title: "ringfence",
  root: join(directory, "pages"),
  outDir: join(directory, "site"),
  globalStyles: join(import.meta.dirname, "style.css"),
  // Links end with `.html`, so that any web server can host the site.
  route: { cleanUrls: false },
  // The pages are Markdown already, so llms.txt needs no second rendering of them.
  llms: false,
  webMcp: false,
  sitemap: false,
  plugins: [searchIndex()],
  search: { searchHooks: join(import.meta.dirname, "search.js") },
  markdown: {
    // pages.py has checked the links to files that are not pages, and made them absolute.
    link: { checkDeadLinks: { excludes: (url) => url.startsWith("/") }, checkAnchors: true },
    shiki: {
      langs: ["rust"],
      langAlias: { "rust,ignore": "rust", "rust,no_run": "rust" },
    },
  },
  themeConfig: { sidebar: { "/": JSON.parse(readFileSync(join(directory, "sidebar.json"), "utf8")) } },
  // A cached page would not have its links checked again.
  builderConfig: { performance: { buildCache: false, printFileSize: false } },
};
