/** Recognition of the SQL statements that begin or end a transaction. */

/** A statement's effect on the transaction. `undo` is a rollback to one of the handler's own savepoints. */
export type Control = "begin" | "commit" | "rollback" | "undo" | "unsupported";

const TOKEN = new RegExp(
  [
    /--[^\n\r]*|\/\*|;/,
    // A string that continues on the next line keeps its backslash escapes.
    /e'(?:[^'\\]+|\\[^]|'(?:\s|--[^\n\r]*[\n\r])*')*'?|'[^']*'?|"[^"]*"?/,
    /\$(?:[a-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$/,
    /[\w\u0080-\uffff][\w$\u0080-\uffff]*/,
  ]
    .map((part) => part.source)
    .join("|"),
  "gi",
);
const MAX_WORDS = 10;
const PLAIN = /^(select|values|table|with|insert|update|delete|merge)\b/;
const WITH = /\bwith\b/i;
const WRITE = /^(delete|insert|merge|update)$/i;
const ENDING = /^(commit|end|abort|prepare transaction|rollback(?!( work| transaction)? to ))\b/;
const SESSION_SETTING =
  /^set (session )?(?!(local|session|transaction|constraints|characteristics|authorization)\b)/;
const SETTING_CALL =
  /^\s*(reset\s+[\w."]+|select\s+set_config\([^()]*\)(\s*,\s*set_config\([^()]*\))*)[\s;]*$/i;
const RULES: [RegExp, Control][] = [
  [
    /^(begin( work| transaction)?|start transaction)( isolation level read committed| read write| not deferrable)*$/,
    "begin",
  ],
  [/^(commit|end)( work| transaction)?( and no chain)?$/, "commit"],
  [/^(rollback|abort)( work| transaction)?( and no chain)?$/, "rollback"],
  [/^set transaction (?!isolation level read committed$)/, "unsupported"],
  [/^(savepoint|release|rollback) .*\bringfence_/, "unsupported"],
  [/^rollback( work| transaction)? to /, "undo"],
  [/^(begin|start|commit|end|rollback|abort|prepare transaction)\b/, "unsupported"],
];

/** Returns the effect of a query on the transaction, if it has one. Only `undo` can be part of a script. */
export function controlOf(sql: string): Control | undefined {
  const controls = openings(sql).map((words) => RULES.find(([rule]) => rule.test(words))?.[1]);
  if (controls.length === 1) return controls[0];
  return controls.some((control) => control && control !== "undo") ? "unsupported" : controls.find(Boolean);
}

/** Returns whether any statement of a query would end the transaction. */
export function endsTransaction(sql: string): boolean {
  return openings(sql).some((words) => ENDING.test(words));
}

/** Returns whether any statement of a query sets, releases or returns to a savepoint. */
export function usesSavepoints(sql: string): boolean {
  return openings(sql).some((words) => /^(savepoint|release|rollback)\b/.test(words));
}

/** Returns whether a query is one statement that reads or writes rows. Any other may need the simple protocol. */
export function isPlainStatement(sql: string): boolean {
  const [first = "", second] = openings(sql);
  return second === undefined && PLAIN.test(first);
}

/** Returns whether a plain statement writes rows, other than through a function. */
export function isPlainWrite(sql: string): boolean {
  return WRITE.test(openings(sql)[0]!.split(" ", 1)[0]!) || hasNestedWrite(sql);
}

/** Returns whether a query has a write in a `WITH` clause, which its command tag does not show. */
export function hasNestedWrite(sql: string): boolean {
  if (!WITH.test(sql)) return false;
  return firstWords(sql, Infinity).some(
    (words) => WITH.test(words[0]![0]) && words.some(([word]) => WRITE.test(word)),
  );
}

/** If a query only changes settings of the session, returns the one that changes them for the transaction. */
export function asLocalSettings(sql: string): string | undefined {
  const found = openings(sql);
  if (found.length === 0 || !found.every((words) => SESSION_SETTING.test(words))) return undefined;
  return firstWords(sql).reduceRight(
    (text, [set, second, third]) =>
      `${text.slice(0, set!.index)}SET LOCAL ${text.slice((/^session$/i.test(second![0]) ? third! : second!).index)}`,
    sql,
  );
}

/** Returns whether a query is a `RESET`, or consists only of calls of `set_config`. */
export function isSettingCall(sql: string): boolean {
  return SETTING_CALL.test(sql);
}

/** A session asks several questions about each query. */
let last = { sql: "", openings: [] as string[] };

/** Returns the first words of each statement in lowercase, without comments. */
function openings(sql: string): string[] {
  if (sql !== last.sql) {
    const join = (words: RegExpExecArray[]) => words.map(([word]) => word).join(" ");
    last = { sql, openings: firstWords(sql).map((words) => join(words).toLowerCase()) };
  }
  return last.openings;
}

function firstWords(sql: string, limit = MAX_WORDS): RegExpExecArray[][] {
  let words: RegExpExecArray[] = [];
  const statements = [words];
  const tokens = new RegExp(TOKEN);
  for (let match; (match = tokens.exec(sql));) {
    const [token] = match;
    if (token === ";") statements.push((words = []));
    else if (token === "/*") tokens.lastIndex = endOfComment(sql, tokens.lastIndex);
    else if (token.startsWith("$")) tokens.lastIndex = endOf(token, sql, tokens.lastIndex);
    else if (!token.startsWith("--") && words.length < limit) words.push(match);
  }
  return statements.filter((each) => each.length > 0);
}

function endOf(delimiter: string, sql: string, start: number): number {
  const index = sql.indexOf(delimiter, start);
  return index < 0 ? sql.length : index + delimiter.length;
}

/** Block comments nest in PostgreSQL. */
function endOfComment(sql: string, start: number): number {
  const delimiters = /\/\*|\*\//g;
  delimiters.lastIndex = start;
  let depth = 1;
  for (let match; (match = delimiters.exec(sql));) {
    depth += match[0] === "/*" ? 1 : -1;
    if (depth === 0) return delimiters.lastIndex;
  }
  return sql.length;
}
