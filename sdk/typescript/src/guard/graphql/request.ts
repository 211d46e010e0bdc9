/** The operation that a GraphQL request selects. A request that a server could read in another way is rejected. */
import {
  type DocumentNode,
  type FragmentDefinitionNode,
  Kind,
  type OperationDefinitionNode,
  parse,
} from "graphql";
import { allowOnly, invalid, isRecord } from "../endpoint/operations.js";

const MEMBERS = ["query", "variables", "operationName", "extensions"];
/** Some servers prefer these parameters of the URL to the body. */
const OVERRIDES = [...MEMBERS, "id", "documentId", "doc_id", "queryId"];
const NOT_PERSISTED = "send the whole document in `query`, and turn persisted queries off in the client";
const MAX_TOKENS = 50_000;

export interface Document {
  operation: OperationDefinitionNode;
  fragments: FragmentDefinitionNode[];
  variables: Record<string, unknown>;
}

/** Checks the URL of a POST. */
export function checkUrl(url: string): void {
  const names = [...searchOf(url).keys()].map((name) => /[^[\]]+/.exec(name)?.[0] ?? "");
  const overrides = names.filter((name) => OVERRIDES.includes(name));
  allowOnly(overrides, [], "send the request in the body, and not in the URL");
}

/** Returns the parameters of a GET in the form of a body. */
export function parametersOf(url: string, body: unknown): object {
  const search = searchOf(url);
  allowOnly(search.keys(), MEMBERS, "send a POST with the whole document in `query`");
  if (body !== null || new Set(search.keys()).size < search.size)
    throw invalid(
      "query",
      "the GET has a body or a repeated parameter; send each parameter once, in the URL",
    );

  const { query, operationName, extensions } = Object.fromEntries(search);
  try {
    // A GET can only read, so its variables do not matter.
    return { query, operationName, extensions: JSON.parse(extensions ?? "null") as unknown };
  } catch {
    throw invalid("extensions", "`extensions` is not valid JSON; correct or remove it");
  }
}

export function readDocument(parameters: unknown): Document {
  const members = isRecord(parameters) ? parameters : {};
  allowOnly(Object.keys(members), MEMBERS, NOT_PERSISTED);
  allowOnly(Object.keys(objectIn(members, "extensions")), ["clientLibrary"], NOT_PERSISTED);
  const { query, operationName } = members;
  if (typeof query !== "string") throw invalid("query", `\`query\` is missing; ${NOT_PERSISTED}`);

  const { definitions } = parseDocument(query);
  const isNamed = operationName != null && operationName !== "";
  const [operation, other] = definitions
    .filter((each) => each.kind === Kind.OPERATION_DEFINITION)
    .filter(({ name }) => !isNamed || name?.value === operationName);
  if (!operation || other)
    throw invalid(
      "operationName",
      "the request does not select exactly one operation; name one in `operationName`",
    );

  const fragments = definitions.filter((each) => each.kind === Kind.FRAGMENT_DEFINITION);
  return { operation, fragments, variables: objectIn(members, "variables") };
}

function parseDocument(query: string): DocumentNode {
  try {
    return parse(query, { noLocation: true, maxTokens: MAX_TOKENS });
  } catch (error) {
    // The parser is recursive.
    const problem =
      error instanceof RangeError ? "it is nested too deeply" : (error as Error).message.slice(0, 200);
    throw invalid("query", `the guard cannot parse \`query\` (${problem}); correct or shorten it`);
  }
}

function objectIn(members: Record<string, unknown>, name: string): Record<string, unknown> {
  const value = members[name] ?? {};
  if (isRecord(value)) return value;
  throw invalid(name, `\`${name}\` is not an object; send it as one`);
}

function searchOf(url: string): URLSearchParams {
  return new URLSearchParams(/\?(.*)/s.exec(url)?.[1]);
}
