/** The command of a mutation, with its fragments and variables expanded, so that no alias or variable hides a name. */
import {
  type ArgumentNode,
  type DirectiveNode,
  type FieldNode,
  type FragmentDefinitionNode,
  Kind,
  type NameNode,
  type ObjectFieldNode,
  type SelectionNode,
  type SelectionSetNode,
  type ValueNode,
} from "graphql";
import { isCredentialName } from "../common/credentials.js";
import { Rejection } from "../common/rejection.js";
import { invalid } from "../endpoint/operations.js";
import type { Document } from "./request.js";

// A small document can expand exponentially.
const MAX_SELECTIONS = 10_000;
const MAX_DEPTH = 64;
const MAX_SIZE = 4 * 1024 * 1024;

export class Mutation {
  /** The name of the root field. */
  readonly name: string;
  readonly args: Record<string, unknown>;
  /** The text has `($N)` for each further list of arguments. As JSON, their credentials can be concealed. */
  readonly selection: { fields: string; arguments?: object[] };
  selectsCredential = false;
  readonly #fragments: Map<string, FragmentDefinitionNode>;
  readonly #variables = new Map<string, { value: unknown; size: number }>();
  readonly #expanding = new Set<string>();
  readonly #roots: FieldNode[] = [];
  readonly #nested: object[] = [];
  readonly #words: string[] = [];
  #selections = 0;
  #size = 0;

  constructor(document: Document) {
    const { operation, fragments } = document;
    this.#fragments = byName(fragments, "fragment");
    this.#defineVariables(document);
    this.#addDirectives(operation.directives);
    this.#addSet(operation.selectionSet, 0, true);

    // `@skip` is not evaluated, so a skipped field counts too.
    const [root, other] = this.#roots;
    if (!root || other)
      throw invalid(
        "query",
        `the operation has ${this.#roots.length} mutations; send exactly one in each request`,
      );
    this.name = root.name.value;
    this.args = this.#objectOf(root.arguments, 0);
    this.selection = {
      fields: this.#words.join(" "),
      ...(this.#nested.length > 0 && { arguments: this.#nested }),
    };
  }

  #defineVariables({ operation, variables }: Document): void {
    const definitions = (operation.variableDefinitions ?? []).map((each) => ({
      ...each,
      name: each.variable.name,
    }));
    for (const [name, { defaultValue, directives }] of byName(definitions, "variable")) {
      if (directives?.length) throw invalid("query", `the variable \`$${name}\` has a directive; remove it`);
      const value = Object.hasOwn(variables, name)
        ? variables[name]
        : defaultValue && this.#valueOf(defaultValue, 0);
      this.#variables.set(name, { value, size: sizeOf(value) });
    }
  }

  #addSet({ selections }: SelectionSetNode, depth: number, isRoot: boolean): void {
    this.#add("{");
    for (const selection of selections) {
      if (++this.#selections > MAX_SELECTIONS || depth >= MAX_DEPTH) throw tooLarge();
      if (selection.kind === Kind.FIELD) this.#addField(selection, depth, isRoot);
      else this.#addFragment(selection, depth, isRoot);
    }
    this.#add("}");
  }

  #addField(field: FieldNode, depth: number, isRoot: boolean): void {
    const name = field.name.value;
    const isMutation = isRoot && name !== "__typename";
    if (isMutation) this.#roots.push(field);
    if (field.alias) this.#add(`${field.alias.value}:`);
    this.#add(name + (isMutation ? "" : this.#placeholder(field.arguments)));
    this.selectsCredential ||= isCredentialName(name);
    this.#addDirectives(field.directives);
    if (field.selectionSet) this.#addSet(field.selectionSet, depth + 1, false);
  }

  #addFragment(node: Exclude<SelectionNode, FieldNode>, depth: number, isRoot: boolean): void {
    const name = node.kind === Kind.FRAGMENT_SPREAD ? node.name.value : "";
    const fragment = node.kind === Kind.FRAGMENT_SPREAD ? this.#fragments.get(name) : node;
    if (!fragment || this.#expanding.has(name))
      throw invalid("query", `the fragment \`${name}\` is undefined or contains itself; correct it`);

    this.#add(fragment.typeCondition ? `... on ${fragment.typeCondition.name.value}` : "...");
    this.#addDirectives(node.directives);
    if (name) {
      this.#addDirectives(fragment.directives);
      this.#expanding.add(name);
    }
    this.#addSet(fragment.selectionSet, depth + 1, isRoot);
    this.#expanding.delete(name);
  }

  #addDirectives(directives: readonly DirectiveNode[] = []): void {
    for (const each of directives) this.#add(`@${each.name.value}${this.#placeholder(each.arguments)}`);
  }

  #placeholder(args: readonly ArgumentNode[] = []): string {
    return args.length > 0 ? `($${this.#nested.push(this.#objectOf(args, 0))})` : "";
  }

  #objectOf(
    fields: readonly (ArgumentNode | ObjectFieldNode)[] = [],
    depth: number,
  ): Record<string, unknown> {
    const entries = [...byName(fields, "argument")].map(([name, { value }]) => {
      this.#grow(name.length);
      return [name, this.#valueOf(value, depth + 1)] as const;
    });
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  }

  /** Returns `undefined` for a variable without a value. */
  #valueOf(node: ValueNode, depth: number): unknown {
    if (depth > MAX_DEPTH) throw tooLarge();
    const variable = node.kind === Kind.VARIABLE ? this.#variables.get(node.name.value) : undefined;
    this.#grow(4 + (variable?.size ?? ("value" in node ? String(node.value).length : 0)));
    switch (node.kind) {
      case Kind.VARIABLE:
        return variable?.value;
      case Kind.LIST:
        return node.values.map((item) => this.#valueOf(item, depth + 1) ?? null);
      case Kind.OBJECT:
        return this.#objectOf(node.fields, depth);
      case Kind.INT:
      case Kind.FLOAT:
        return Number(node.value);
      case Kind.NULL:
        return null;
      default:
        return node.value;
    }
  }

  #add(word: string): void {
    this.#grow(word.length + 1);
    this.#words.push(word);
  }

  #grow(size: number): void {
    this.#size += size;
    if (this.#size > MAX_SIZE) throw tooLarge();
  }
}

/** A server that does not validate the document could use either of two definitions. */
function byName<Node extends { name: NameNode }>(nodes: readonly Node[], noun: string): Map<string, Node> {
  const found = new Map<string, Node>();
  for (const node of nodes) {
    const name = node.name.value;
    if (found.has(name)) throw invalid("query", `the ${noun} \`${name}\` occurs twice; remove one`);
    found.set(name, node);
  }
  return found;
}

function sizeOf(value: unknown): number {
  try {
    return JSON.stringify(value ?? null).length;
  } catch {
    // The value is nested too deeply.
    throw tooLarge();
  }
}

function tooLarge(): Rejection {
  return new Rejection(
    "limit_exceeded",
    `the expanded mutation exceeds ${MAX_SELECTIONS} selections, ${MAX_DEPTH} levels or ${MAX_SIZE} bytes; send a smaller one`,
  );
}
