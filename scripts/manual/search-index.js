// An Rspress plugin that moves the text of the pages from the built-in search to search.js, by section.
import { writeFileSync } from "node:fs";
import { join } from "node:path";

function sections({ title, routePath, content, toc }) {
  const headings = [{ text: "", id: "", charIndex: 0 }, ...toc.filter(({ charIndex }) => charIndex >= 0)];
  return headings.map(({ text, id, charIndex }, index) => ({
    id: routePath + (routePath.endsWith("/") ? "" : ".html") + (id && `#${id}`),
    title: [title, text].filter(Boolean).join(" › ").replaceAll("`", ""),
    text: content
      .slice(charIndex + text.replaceAll("`", "").length, headings[index + 1]?.charIndex)
      .replace(/\s+/g, " "),
  }));
}

export function searchIndex() {
  let all;
  return {
    name: "search-index",
    modifySearchIndexData(pages) {
      all ??= pages.filter((page) => page.frontmatter.search !== false).flatMap(sections);
      for (const page of pages) page.content = "";
    },
    afterBuild({ outDir }) {
      writeFileSync(join(outDir, "sections.json"), JSON.stringify(all));
    },
  };
}
