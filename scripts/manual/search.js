// Ranks the sections that have all words of a query. The built-in search finds only an exact phrase, on a few pages.
import MiniSearch from "minisearch";

const MAX_RESULTS = 30;
const EXCERPT = { before: 30, length: 150 };
const OPTIONS = {
  fields: ["title", "text"],
  storeFields: ["title", "text"],
  // A name such as `settle_ms` is indexed whole and by its parts.
  tokenize: (text) => words(text).flatMap((word) => (word.includes("_") ? [word, ...word.split("_")] : word)),
  searchOptions: {
    tokenize: words,
    combineWith: "AND",
    prefix: true,
    boost: { title: 3 },
    // The manual comes before the changelog and other files of the repository.
    boostDocument: (id) => (id.startsWith("/repository/") ? 0.3 : 1),
  },
};

let loading;

function words(text) {
  return text.match(/\w+/g) ?? [];
}

async function load() {
  const index = new MiniSearch(OPTIONS);
  index.addAll(await (await fetch("/sections.json")).json());
  return index;
}

function suggestion({ id, title, text, terms }) {
  const pattern = new RegExp(`(?<![a-z])(?:${terms.join("|")})(?![a-z])`, "gi");
  const start = text.lastIndexOf(" ", text.search(pattern) - EXCERPT.before) + 1;
  const statement = `${text.slice(start, start + EXCERPT.length)}…`;
  const highlightInfoList = [...statement.matchAll(pattern)].map((it) => ({
    start: it.index,
    length: it[0].length,
  }));
  return { type: "content", link: id, title, statement, highlightInfoList };
}

export async function afterSearch(query, [builtIn]) {
  loading ??= load().catch((error) => {
    loading = undefined;
    throw error;
  });
  const index = await loading;
  const exact = index.search(query);
  const found = exact.length > 0 ? exact : index.search(query, { fuzzy: 0.2 });
  builtIn.result = found.slice(0, MAX_RESULTS).map(suggestion);
}
