// Prints the public API of the package in the given directory as JSON, for typescript.py.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { relative, resolve } from "node:path";

const ts = createRequire(new URL("../../../sdk/typescript/", import.meta.url))("typescript");
const JSON_OBJECTS = "common/types.ts";

const root = resolve(process.argv[2]);
const src = resolve(root, "src");
const manifest = JSON.parse(readFileSync(resolve(root, "package.json"), "utf8"));
const built = (target) => (typeof target === "string" ? target : built(Object.values(target)[0]));
const entries = Object.entries(manifest.exports)
  .filter(([, target]) => !built(target).endsWith(".json"))
  .map(([path, target]) => ({
    name: manifest.name + path.slice(1),
    file: resolve(src, built(target).replace(/^\.\/dist\/(.*?)(\.d)?\.[cm]?[jt]s$/, "$1.ts")),
  }));
const { config } = ts.readConfigFile(resolve(root, "tsconfig.json"), ts.sys.readFile);
const { options } = ts.parseJsonConfigFileContent(config, ts.sys, root);
const program = ts.createProgram(
  entries.map(({ file }) => file),
  options,
);
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });

const resolved = (symbol) =>
  symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
const path = (node) => relative(src, node.getSourceFile().fileName);
const isOurs = (node) => !path(node).startsWith("..");
const originOf = (node) => `${path(node)}:${node.getStart()}`;
const has = (node, flags) => (ts.getCombinedModifierFlags(node) & flags) !== 0;
const isHidden = (node) =>
  has(node, ts.ModifierFlags.NonPublicAccessibilityModifier) ||
  (node.name && ts.isPrivateIdentifier(node.name)) ||
  ts.getJSDocTags(node).some((tag) => tag.tagName.text === "internal");
// The compiler qualifies a name that is not in scope with the absolute path of its file.
const typeName = (type, node, flags = 0) =>
  checker
    .typeToString(type, node, ts.TypeFormatFlags.NoTruncation | flags)
    .replace(/import\(".*?"[^)]*\)\./g, "");
const typeOf = (node) => (node.type ? line(node.type) : typeName(checker.getTypeAtLocation(node), node));
const generics = (node) => (node.typeParameters ? `<${node.typeParameters.map(line).join(", ")}>` : "");

/** Prints a node on one line, without the prefixes of the namespaces that its file imports from the package. */
function line(node) {
  const file = node.getSourceFile();
  const namespaces = file.statements
    .filter((each) => ts.isImportDeclaration(each) && each.moduleSpecifier.text.startsWith("."))
    .flatMap((each) => each.importClause?.namedBindings?.name?.text ?? []);
  return printer
    .printNode(ts.EmitHint.Unspecified, node, file)
    .replace(/\b(\w+)\./g, (prefix, name) => (namespaces.includes(name) ? "" : prefix))
    .replace(/\s+/g, " ")
    .replaceAll("; }", " }");
}

function markdown(comment = "") {
  if (typeof comment === "string") return comment;
  const link = (part) => (part.name ? `\`${part.name.getText()}\`` : "");
  const label = (part) => part.text.replace(/^\s*\|/, "").trim();
  return comment.map((part) => (ts.isJSDocLinkLike(part) ? label(part) || link(part) : part.text)).join("");
}

function comment(doc) {
  const named = (tag) => (tag.typeExpression ? `\`${tag.typeExpression.type.getText()}\` ` : "");
  const tags = (doc.tags ?? []).map((tag) => [
    tag.tagName.text,
    tag.name?.getText() ?? "",
    named(tag) + markdown(tag.comment),
  ]);
  return { text: markdown(doc.comment), tags };
}

// A file's own comment can precede the comment of its first declaration.
const comments = (node) => ts.getJSDocCommentsAndTags(node).filter(ts.isJSDoc).slice(-1).map(comment);

const privateTypes = new Map();

/** Returns the origins of our types that the nodes name, and adds them to `privateTypes`. */
function references(...nodes) {
  const found = [];
  const visit = (node) => {
    const symbol = ts.isIdentifier(node) && checker.getSymbolAtLocation(node);
    const target = symbol && resolved(symbol);
    const flags = ts.SymbolFlags.Class | ts.SymbolFlags.Interface | ts.SymbolFlags.TypeAlias;
    if (target && target.flags & flags && isOurs(target.declarations[0])) {
      found.push(originOf(target.declarations[0]));
      privateTypes.set(found.at(-1), target);
    }
    ts.forEachChild(node, visit);
  };
  nodes.flat().filter(Boolean).forEach(visit);
  return found;
}

/** Describes the signatures that callers see, which leave out the implementation of overloads. */
function callable(head, declarations) {
  const forms = declarations.length > 1 ? declarations.filter((node) => !node.body) : declarations;
  const parameter = (node) => {
    const name = ts.isObjectBindingPattern(node.name) ? "options" : line(node.name);
    const initial = node.initializer ? ` = ${line(node.initializer)}` : "";
    return `${node.dotDotDotToken ? "..." : ""}${name}${node.questionToken ? "?" : ""}: ${typeOf(node)}${initial}`;
  };
  const result = (node) => {
    if (ts.isConstructorDeclaration(node)) return "";
    const inferred = () => typeName(checker.getSignatureFromDeclaration(node).getReturnType(), node);
    return `: ${node.type ? line(node.type) : inferred()}`;
  };
  const types = (node) => [...(node.typeParameters ?? []), ...node.parameters.map((p) => p.type), node.type];
  return {
    code: forms.map((node) => [head + generics(node), node.parameters.map(parameter), result(node)]),
    references: references(...forms.map(types)),
  };
}

function member(symbol, owner) {
  const nodes = symbol.declarations.filter((node) => !isHidden(node));
  const [node] = nodes;
  const name = node.name.getText();
  const optional = symbol.flags & ts.SymbolFlags.Optional ? "?" : "";
  const item = {
    name,
    origin: originOf(node) + optional,
    comments: nodes.flatMap(comments),
    inherited: node.pos < owner.pos || node.end > owner.end || path(node) !== path(owner),
  };
  // An override without a comment inherits one, and a parameter property can have a `@param` tag.
  const text = ts.displayPartsToString(symbol.getDocumentationComment(checker)).replace(/^- /, "");
  if (item.comments.length === 0) item.comments = [{ text, tags: [] }];
  const bound = typeArguments(owner).get(node.parent);
  if (symbol.flags & ts.SymbolFlags.Method) {
    const head = (has(node, ts.ModifierFlags.Static) ? "static " : "") + name + optional;
    const method = callable(head, nodes);
    const bind = (text) => substitute(text, bound);
    const code = method.code.map(([start, parameters, end]) => [start, parameters.map(bind), bind(end)]);
    return { ...item, ...method, code, origin: item.origin + code.join() };
  }
  const type = substitute(typeOf(node), bound);
  const in_openapi = path(node) === JSON_OBJECTS;
  return { ...item, name: name + optional, type, references: references(node.type), in_openapi };
}

const substitute = (text, bound) => text.replace(/\w+/g, (word) => bound?.get(word) ?? word);

/** Maps each base of a type to the arguments of its type parameters, as they are written in the source. */
function typeArguments(owner, bound, found = new Map()) {
  const visit = (node) => {
    const name = ts.isExpressionWithTypeArguments(node) ? node.expression : node.typeName;
    const base = name && resolved(checker.getSymbolAtLocation(name)).declarations?.[0];
    // This also finds a base inside `Pick<…>`.
    if (!base || !isOurs(base)) return void ts.forEachChild(node, visit);
    const argument = (each, index) => node.typeArguments?.[index] ?? each.default;
    const pairs = (base.typeParameters ?? []).map((each, index) => [
      each.name.text,
      substitute(line(argument(each, index)), bound),
    ]);
    found.set(base, new Map(pairs));
    typeArguments(base, found.get(base), found);
  };
  owner.heritageClauses?.forEach(visit);
  return found;
}

function members(symbol, node) {
  const statics = symbol.flags & ts.SymbolFlags.Class ? checker.getTypeOfSymbol(symbol).getProperties() : [];
  return [...statics, ...checker.getDeclaredTypeOfSymbol(symbol).getProperties()]
    .filter(({ declarations }) => declarations?.some((each) => isOurs(each) && !isHidden(each)))
    .map((each) => member(each, node));
}

function derivesFromError(type) {
  return type.symbol?.name === "Error" || (type.getBaseTypes() ?? []).some(derivesFromError);
}

function describe(name, symbol, isValue) {
  const nodes = symbol.declarations.filter((node) => !isHidden(node));
  const [node] = nodes;
  const item = { name, origin: originOf(symbol.declarations[0]), comments: nodes.flatMap(comments) };
  if (ts.isFunctionDeclaration(node)) return { ...item, ...callable(`function ${name}`, nodes) };
  if (ts.isVariableDeclaration(node)) {
    return { ...item, code: [`const ${name}: ${typeOf(node)}`], references: references(node.type) };
  }
  if (ts.isTypeAliasDeclaration(node)) {
    // `keyof typeof` refers to a constant that the reader cannot see.
    const expanded = () => typeName(checker.getTypeAtLocation(node), node, ts.TypeFormatFlags.InTypeAlias);
    const text = node.type.getFullText();
    const type = text.includes("keyof typeof") ? ` | ${expanded()}`.replaceAll(" | ", "\n  | ") : text;
    return { ...item, code: [`type ${name}${generics(node)} =${type}`], references: references(node.type) };
  }
  if (!ts.isClassDeclaration(node) && !ts.isInterfaceDeclaration(node)) {
    throw new Error(`cannot describe ${name} in ${path(node)}`);
  }
  const bases = [...(node.heritageClauses ?? [])];
  const keyword = ts.isClassDeclaration(node) ? "class" : "interface";
  item.code = [[keyword, name + generics(node), ...bases.map((base) => line(base).trim())].join(" ")];
  item.references = references(bases);
  const constructors = node.members.filter((each) => ts.isConstructorDeclaration(each) && !isHidden(each));
  if (isValue && constructors.length > 0) {
    const constructor = callable(`new ${name}`, constructors);
    item.code.push("", ...constructor.code);
    item.references.push(...constructor.references);
    if (item.comments.length > 0) item.comments.push(...constructors.flatMap(comments));
  }
  const is_error = derivesFromError(checker.getDeclaredTypeOfSymbol(symbol));
  const listed = members(symbol, node).filter((each) => !(is_error && each.name === "name"));
  return { ...item, members: listed, is_error };
}

/** Returns the comment that starts a file, unless it belongs to the first declaration. */
function fileComments(file) {
  const [first] = file.statements;
  const docs = first.jsDoc ?? [];
  const isImport = ts.isImportDeclaration(first) || ts.isExportDeclaration(first);
  return docs.length > (isImport ? 0 : 1) ? [comment(docs[0])] : [];
}

const modules = entries.map(({ name, file }) => {
  const sourceFile = program.getSourceFile(file);
  if (!sourceFile) throw new Error(`the entry point ${name} has no source file ${file}`);
  const module = checker.getSymbolAtLocation(sourceFile);
  // A class that is exported with `export type` cannot be constructed.
  const values = new Set(
    checker.getPropertiesOfType(checker.getTypeOfSymbol(module)).map((each) => each.name),
  );
  const isValue = (each) => values.has(each.name) && !each.declarations.some(ts.isTypeOnlyExportDeclaration);
  const items = checker
    .getExportsOfModule(module)
    .filter((each) => !resolved(each).declarations.every(isHidden))
    .map((each) => describe(each.name, resolved(each), isValue(each)));
  return { name, comments: fileComments(sourceFile), items };
});

const exported = new Set(modules.flatMap(({ items }) => items.map(({ origin }) => origin)));
const others = [];
// Describing a type can add others, which the loop then also visits.
for (const [origin, symbol] of privateTypes) {
  if (!exported.has(origin) && !symbol.declarations.every(isHidden))
    others.push(describe(symbol.name, symbol, false));
}
console.log(JSON.stringify({ modules, privateTypes: others }));
