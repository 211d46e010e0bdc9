/** Detection of functions whose effect depends on an instance, which is not part of their input. */

const COMMENT_OR_STRING = /\/\/.*|\/\*[^]*?\*\/|"(\\.|[^"\\\n])*"|'(\\.|[^'\\\n])*'|`(\\[^]|[^`\\])*`/g;
const SUBSTITUTION = /\$\{[^}]*/g;
/** Wrappers and compiled `async` functions pass `this` on without reading it. */
const FORWARDED = /\b(apply|call|__awaiter|__async|__generator)\(_?this\b/g;

/** Returns whether a function is bound, or its source reads `this`. */
export function usesInstance(work: { name: string }): boolean {
  if (work.name.startsWith("bound ")) return true;
  const code = withoutText(Function.prototype.toString.call(work)).replace(FORWARDED, " ");
  return /(?<![\w$])_?this(?![\w$])/.test(code);
}

/** Removes comments and strings, but keeps the expressions in template literals. */
function withoutText(source: string): string {
  return source.replace(COMMENT_OR_STRING, (text) =>
    text.startsWith("`") ? withoutText(text.match(SUBSTITUTION)?.join(" ") ?? " ") : " ",
  );
}
