// The functions of GraphQL, JSON-RPC and MCP, without a server.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { graphql } from "ringfence/graphql";
import { jsonRpc, mcp } from "ringfence/json-rpc";

const PROTOCOLS = { graphql, "json-rpc": jsonRpc, mcp };
const load = (name) => JSON.parse(readFileSync(new URL(`../../../../vectors/${name}.json`, import.meta.url)));
const post = (body) => ({ method: "POST", url: "/", headers: {}, body });
const responseOf = (type, body) => ({
  status: 200,
  headers: [["content-type", type]],
  body: Buffer.from(body),
});

function describeOperation(protocol, request) {
  let operation;
  try {
    operation = protocol.operation(request);
  } catch (error) {
    return { error: error.code };
  }
  if (!operation?.name) return operation ?? { error: "forbidden" };

  const { name, action, command, selection, hasCredential } = operation;
  return {
    action,
    command: { operation: name, arguments: command, ...(selection && { selection }) },
    ...(hasCredential(responseOf("application/json", "{}")) && { has_credential: true }),
  };
}

export default function operations() {
  test("requests give the operations of the shared vectors", () => {
    for (const { operations, cases } of [load("graphql-operations"), load("json-rpc-operations")]) {
      for (const { name, protocol = "graphql", expected, ...request } of cases) {
        const found = describeOperation(PROTOCOLS[protocol](operations), { ...post(), ...request });
        assert.deepEqual(found, expected, `${protocol}: ${name}`);
      }
    }
  });

  test("responses fail, are stored and are replayed as in the shared vectors", () => {
    const { retry_id: id, cases } = load("operation-responses");
    const write = jsonRpc({ edit: "edit" }).operation(post({ id, method: "edit" }));
    for (const { protocol, content_type: type, body, failed, has_credential: isSecret, replay } of cases) {
      const response = responseOf(type, body);
      const hasFailed = () => PROTOCOLS[protocol]({}).failed(response);
      if (failed === null) assert.throws(hasFailed, TypeError, body);
      else assert.equal(hasFailed(), failed, body);
      if (isSecret !== undefined) assert.equal(write.hasCredential(response), isSecret, body);
      if (replay) assert.equal(write.replay(response).toString(), replay);
    }

    const large = responseOf("application/json", '{"id":1,"result":9007199254740993}');
    assert.equal(write.replay(large).toString(), '{"id":"b","result":9007199254740993}');
  });

  test("a mutation cannot expand without limit", () => {
    const protocol = graphql({ edit: "edit" });
    const errorOf = (query, variables) => describeOperation(protocol, post({ query, variables })).error;
    const repeating = (count) => `mutation($a: String) { edit(all: [${"$a ".repeat(count)}]) }`;
    const nested = (depth) => `mutation { edit ${"{ a ".repeat(depth)}${"}".repeat(depth)} }`;
    const a = "x".repeat(500_000);

    assert.deepEqual(
      [errorOf(repeating(2), { a }), errorOf(repeating(20), { a })],
      [undefined, "limit_exceeded"],
    );
    assert.deepEqual(
      [60, 70, 100_000].map(nested).map((query) => errorOf(query)),
      [undefined, "limit_exceeded", "invalid_field"],
    );
  });
}
