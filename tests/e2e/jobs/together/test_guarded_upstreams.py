"""A run that has several approvals, or changes more than one row, at a guarded upstream."""

import subprocess

import pytest

from .test_drafts import Client
from .testbed import Testbed

pytestmark = pytest.mark.matrix


def test_a_write_keeps_the_runs_other_approval_at_a_service_without_positions(testbed: Testbed) -> None:
    client, products = Client(testbed), [testbed.products.add() for _ in range(2)]
    for product in products:
        testbed.add_rule(scope=product.resource, approval="per_operation")
        client.send("GET", f"/products/{product.id}")
        assert client.send("PUT", f"/products/{product.id}", 90).json()["error"] == "approval_pending"
        testbed.decide(*testbed.approvals(product), "approve")

    for product in products:
        response = client.send("PUT", f"/products/{product.id}", 90)
        assert (response.status_code, product.prices) == (200, [90]), response.text
        assert len(testbed.approvals(product)) == 1


def test_an_approval_without_positions_overwrites_no_edit_on_a_route_with_them(testbed: Testbed) -> None:
    client, product = Client(testbed, f"{testbed.gateway.url}/django"), testbed.catalog.add()
    path = f"/products/{product.id}"
    testbed.add_rule(scope=product.resource, approval="per_operation")
    assert client.send("PUT", path, 90).json()["error"] == "approval_pending"
    testbed.decide(*testbed.approvals(product), "approve")

    product.db.execute("UPDATE products SET cents = 200 WHERE id = %s", [product.id])
    client.send("GET", path)
    assert [client.send("PUT", path, 90).status_code for _ in range(2)] == [409, 409]
    assert product.prices == [200]

    [again] = (each for each in testbed.approvals(product) if each["state"] == "pending")
    testbed.decide(again, "approve")
    assert (client.send("PUT", path, 90).status_code, product.prices) == (200, [200, 90])


def test_exec_names_the_scope_for_a_write_of_several_rows(testbed: Testbed) -> None:
    product = testbed.catalog.add()
    product.db.execute("INSERT INTO offers (id, product_id) VALUES (%s, %s)", [product.id, product.id])
    url = f"{testbed.targets['django_upstream'].back.url}/offers/{product.id}"
    script = f"curl -qfsS {url} && curl -qfsS -X PUT {url} -H 'Content-Type: application/json' -d \"$0\""

    def edit(*options: str) -> subprocess.CompletedProcess[str]:
        return testbed.cli("exec", *options, "--", "sh", "-c", script, '{"cents": 90}', check=False)

    for options in ((), ("--scope", "catalog/**")):
        assert "--scope 'catalog/**:optimistic'" in edit(*options).stderr
    finished = edit("--scope", "catalog/**:optimistic")
    assert product.prices == [90], finished.stderr
