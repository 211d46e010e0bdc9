// The decisions about a write, its key, its lookup and its claim. The other clients read the same vectors.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { ApprovalDenied, fromProblem, RingfenceError } from "../dist/common/errors.js";
import { claimFor, obtain } from "../dist/job/approval.js";
import { lookUp } from "../dist/job/lookup.js";
import { MAX_OPEN, WriteKeys } from "../dist/keys/writes.js";
import { isGraphqlRead } from "../dist/request/graphql.js";
import { mcpReads } from "../dist/request/json-rpc.js";
import { flagUnsent } from "../dist/request/evidence.js";
import { keyOf, prepare } from "../dist/request/prepare.js";
import { CODES } from "../dist/request/proof-table.js";
import { verdictOf } from "../dist/request/verdict.js";

const TARGET = "http://shop.test/orders";
const CLAIM = { resource: "order/1", action: "ship", command: {} };
const FLAGS = { needsResend: "resend", isConflict: "conflict", bindsKey: "binds", isStored: "stored" };

function vectors(file) {
  return JSON.parse(readFileSync(new URL(`../../vectors/${file}.json`, import.meta.url)));
}

function describeVectors(title, file, check) {
  describe(title, () => {
    for (const each of vectors(file).cases) it(each.name, (t) => check(each, t));
  });
}

function responseFrom({ status, headers, body }) {
  const type = body && { "Content-Type": "application/problem+json" };
  return new Response(body && JSON.stringify(body), { status, headers: { ...type, ...headers } });
}

describeVectors(
  "the verdict",
  "responses",
  async ({ guard = [], gateway = [], statuses = [], others = [], verdicts }) => {
    const responses = [
      ...guard.map((error) => ({ status: CODES[error][0], body: { error } })),
      ...gateway.map((error) => ({ status: CODES[error][0], headers: { "Ringfence-Error": error } })),
      ...statuses.map((status) => ({ status })),
      ...others,
    ];
    for (const response of responses) {
      for (const [earlier, expected] of Object.entries(verdicts)) {
        const verdict = await verdictOf(responseFrom(response), earlier);
        const flags = Object.entries(FLAGS).flatMap(([name, word]) => (verdict[name] ? [word] : []));
        assert.equal(
          [verdict.evidence, verdict.key, ...flags].join(" "),
          expected,
          `${earlier} ${JSON.stringify(response)}`,
        );
      }
    }
  },
);

it("retains as many keys as the other clients", () => assert.equal(MAX_OPEN, vectors("write-keys").limit));

it("keeps a lost write's key after a gateway's read by POST, but not after its write", async () => {
  const retryAfter = async (headers) => {
    const keys = new WriteKeys();
    const post = async (body, respond) => {
      const request = await prepare(TARGET, { method: "POST", body });
      await keys.send({ isGateway: true }, request, async () => respond());
      return keyOf(request);
    };
    const lost = await post("ship", () => new Response(null, { status: 504 }));
    await post("search", () => new Response(null, { headers }));
    assert.equal(await post("ship", () => new Response()), lost);
  };
  await retryAfter({});
  await assert.rejects(retryAfter({ "Ringfence-Operation": "op_1" }), { name: "InvalidRequest" });
});

describeVectors("the keys", "write-keys", async ({ method = "POST", limit, writes, evicted = [] }, t) => {
  const [keys, seen, warn] = [new WriteKeys(limit), [], t.mock.method(console, "warn", () => {})];
  for (const { body, lease = "A", by_run, given, gets, key, refused } of writes) {
    const headers = given ? { "Idempotency-Key": seen[given - 1] } : {};
    const request = await prepare(TARGET, { method, body: JSON.stringify(body), headers });
    keys.noteLease(lease);
    const sending = keys.send({ lease: by_run ? undefined : { id: lease } }, request, async () => {
      if (gets === "lost") throw new Error("lost");
      if (gets === "unsent") throw flagUnsent(new Error("unsent"));
      return responseFrom(
        typeof gets === "number" ? { status: gets } : { status: 409, body: { error: gets } },
      );
    });
    if (refused) {
      await assert.rejects(sending, { code: "idempotency_key_missing", key: seen[refused - 1] });
      continue;
    }

    await (["lost", "unsent"].includes(gets) ? assert.rejects(sending, { message: gets }) : sending);
    if (!seen.includes(keyOf(request))) seen.push(keyOf(request));
    assert.equal(seen.indexOf(keyOf(request)) + 1, key);
  }
  const warned = warn.mock.calls.map(
    ({ arguments: [text] }) => seen.findIndex((key) => text.includes(key)) + 1,
  );
  assert.deepEqual(warned, evicted);
});

describeVectors(
  "the kind of a request",
  "read-requests",
  ({ protocol, method = "POST", headers, body, is_read }) => {
    const test = protocol === "mcp" ? mcpReads(["show"]) : isGraphqlRead;
    assert.equal(
      test({ method, url: TARGET, headers: new Headers(headers), body: JSON.stringify(body) ?? "" }),
      is_read,
    );
  },
);

it("tells apart JSON-RPC calls whose numbers differ beyond a double's precision", async () => {
  const body = (last) => `{"jsonrpc":"2.0","method":"pay","params":[900719925474099${last}]}`;
  const [one, other] = await Promise.all(
    [2, 3].map((last) => prepare(TARGET, { method: "POST", body: body(last) })),
  );
  assert.notEqual(one.digest, other.digest);
});

describeVectors("a lookup", "lookups", async ({ failure, result, ...response }) => {
  const code = { tls: "UNABLE_TO_VERIFY_LEAF_SIGNATURE", connect: "ECONNREFUSED" }[failure];
  const fetch = async () => {
    if (code) throw new TypeError("fetch failed", { cause: Object.assign(new Error(code), { code }) });
    return responseFrom(response);
  };
  const lease = { grant: "grant", checkHeld() {} };
  const looking = lookUp(lease, `POST ${TARGET}`, { fetch, parts: [] }, { keys: ["key"], isPatient: false });
  if (result === "failed") return assert.rejects(looking, { code: "unavailable" });
  assert.equal((await looking) ? "found" : "unsupported", result);
});

describeVectors("a claim", "claims", async ({ headers, expected_version, problem, decision }) => {
  if (headers) {
    const response = responseFrom({ status: 409, body: { error: "approval_required", ...CLAIM } });
    const claim = await claimFor(await prepare(TARGET, { method: "PUT", headers }), response);
    return assert.equal(claim.expected_version ?? null, expected_version);
  }

  const lease = { checkHeld() {}, run: { createOperation: () => Promise.reject(fromProblem(problem)) } };
  const { kind } = await obtain(lease, "key", CLAIM, { deadline: 0 }).catch((error) => {
    assert.ok(error instanceof RingfenceError, error);
    return { kind: error instanceof ApprovalDenied ? "denied" : "error" };
  });
  assert.equal(kind, decision);
});
