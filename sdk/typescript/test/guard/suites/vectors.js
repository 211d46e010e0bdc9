import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { canonicalJson, fingerprint } from "../../../dist/common/fingerprint.js";
import { CODES } from "../../../dist/guard/common/codes.js";
import { ENDINGS, PUBLIC_ENDINGS } from "../../../dist/guard/common/credentials.js";
import { parseJson } from "../../../dist/guard/route/json.js";
import { STORED_HEADERS, routeId, routeName } from "../../../dist/guard/common/replays.js";
import { resourceId, scopeFromName } from "../../../dist/common/names.js";
import { FRAMEWORKS } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { newKey, serve } from "../support/service.js";

const read = (path) => readFileSync(new URL(`../../../../../${path}`, import.meta.url), "utf8");
const load = (name) => JSON.parse(read(`sdk/vectors/${name}.json`));

export default function vectors() {
  test("fingerprints match the shared vectors", () => {
    for (const vector of load("fingerprints").cases) {
      const compute = () => fingerprint({ ...vector, command: parseJson(Buffer.from(vector.command_json)) });
      if (vector.error) assert.throws(compute, { code: vector.error }, vector.name);
      else assert.equal(compute(), vector.fingerprint, vector.name);
    }
  });

  test("values that JSON would silently change have no fingerprint", () => {
    const circular = {};
    circular.self = circular;
    for (const value of [NaN, Infinity, 1n, new Map(), new Set(), () => {}, Promise.resolve(), circular]) {
      assert.throws(() => canonicalJson({ value }), { name: "CommandError" });
    }
    assert.equal(
      canonicalJson({ 2: new Date(0), 10: -0, a: undefined }),
      '{"10":0,"2":"1970-01-01T00:00:00.000Z"}',
    );
  });

  test("escaped names match the shared vectors", () => {
    for (const { name, id } of load("names").cases) {
      if (id === null) assert.throws(() => resourceId(name), RangeError, name);
      else assert.equal(resourceId(name), id);
    }
    assert.equal(scopeFromName("docs/a b/**"), "docs/a~20b/**");
    assert.equal(scopeFromName("src/[id].rs"), "src/~5bid~5d.rs");
    for (const pattern of ["src/*.rs", "./src/**/app.rs", "src/./*/**"])
      assert.throws(() => scopeFromName(pattern), /^RangeError: .*use "src\/\*\*"/);
  });

  test("grant verdicts match the shared vectors", async (t) => {
    const { jwks, tenant, cases } = load("grants");
    let now;
    const { guard, routes, send } = await serve(t, { jwks, tenant, clock: () => now });
    for (const [index, { name, grant, seen, resource, action, now_unix_ms, verdict }] of cases.entries()) {
      now = now_unix_ms;
      for (const table of ["marks", "lives", "fence_holders"])
        await postgres.pool.query(`DELETE FROM ringfence.${table}`);
      for (const earlier of seen) await guard.observe(earlier);
      routes.post(`/${index}`, { resource, action, versioned: false }, () => ({ body: "permitted" }));
      const { json } = await send("POST", `/${index}`, { "ringfence-grant": grant });
      assert.equal(json.error ?? json, verdict, name);
    }
  });

  test("stored headers and routes match the shared vectors", () => {
    assert.deepEqual(STORED_HEADERS, load("replays").headers);
    for (const { method, path, params, route } of load("routes").cases)
      assert.equal(routeId(routeName(method, path, params)), route, path);
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: replayed headers match the shared vectors`, async (t) => {
      const handler = (_, pairs) => ({ headers: Object.fromEntries(pairs), status: 201 });
      const { put } = await serve(t, { framework, route: { versioned: false }, handler });
      for (const { headers, replayed } of load("replays").cases) {
        const request = [newKey(), JSON.stringify(headers)];
        const [first, replay] = [await put(...request), await put(...request)];
        assert.equal(replay.result, "201 replayed");
        const sent = headers.map(([name, value]) => [name.toLowerCase(), value]);
        assert.deepEqual(
          sent.filter(([name, value]) => replay.headers[name] === value),
          replayed,
        );
        assert.ok(!("ringfence-route" in { ...first.headers, ...replay.headers }));
      }
    });

    test(`${framework.name}: a response with a credential is sent once and not stored`, async (t) => {
      const { endings, public_endings, cases } = load("credentials");
      assert.deepEqual([ENDINGS, PUBLIC_ENDINGS], [endings, public_endings]);
      const handler = (_, { status, body, cache_control = "private" }) => ({
        status,
        body: Buffer.from(body),
        headers: { "cache-control": cache_control },
      });
      const { put } = await serve(t, { framework, route: { versioned: false }, handler });
      for (const vector of cases) {
        const request = [newKey(), JSON.stringify(vector)];
        assert.equal((await put(...request)).text, vector.body);
        const expected = vector.stored ? `${vector.status} replayed` : "422 answer_too_large";
        assert.equal((await put(...request)).result, expected, vector.body);
      }
    });
  }

  test("error codes match the generated reference", () => {
    const sections = read("docs/reference/errors.md").split("## HTTP ");
    for (const [code, [status, category, resolver, title]] of Object.entries(CODES)) {
      const row = `| \`${code}\` | \`${category}\` | ${resolver === "wait" ? "yes" : "no"} | ${title} |`;
      assert.ok(sections.find((section) => section.startsWith(status)).includes(row), row);
    }
  });
}
