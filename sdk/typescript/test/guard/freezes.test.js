// Which freezes stop a compact grant.
import assert from "node:assert/strict";
import { test } from "node:test";
import { freezeReason } from "../../dist/guard/cluster/freezes.js";

const groups = [
  { s: "shop/order", m: "x", n: ["", "7"] },
  { s: "shop/product", m: "s", n: ["1"] },
];
const reason = (scope) => freezeReason({ scopes: [], groups }, [{ number: 1, scope, reason: "audit" }]);

test("a freeze stops a grant that writes its scope", () => {
  for (const scope of ["shop/order/7", "shop/order", "shop/**", null])
    assert.equal(reason(scope), "audit", scope);
});

test("a freeze spares a grant that only reads its scope or writes others", () => {
  for (const scope of ["shop/order/70", "shop/product/1", "shop/orders/**"])
    assert.equal(reason(scope), undefined, scope);
});
