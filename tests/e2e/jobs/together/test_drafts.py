"""`gateway init` derives the routes of a guarded service, and an unchanged client can use them."""

import tomllib
from collections.abc import Callable
from typing import Any

import httpx
import pytest

from harness import Postgres, Process, wait_until
from harness.api import HTTP

from .products import Product
from .testbed import Testbed


class Client:
    """A run that sends no lease, key or version."""

    def __init__(self, testbed: Testbed, url: str = "") -> None:
        self._testbed, self._url = testbed, url or f"{testbed.gateway.url}/fastapi"
        self._run = testbed.orchestrator.call("POST", "/v1/runs", {"name": "client"})

    def send(self, method: str, path: str, cents: int | None = None) -> httpx.Response:
        headers = {"Authorization": f"Bearer {self._run['token']}"}
        body = None if cents is None else {"cents": cents}
        return HTTP.request(method, self._url + path, json=body, headers=headers)

    def end(self) -> str:
        self._testbed.orchestrator.call("POST", f"/v1/runs/{self._run['id']}/end", {"reason": "done"})
        return str(self._run["id"])


def routes(draft: str) -> dict[tuple[str, str], Any]:
    return {(it["method"], it["path"]): it for it in tomllib.loads(draft)["upstreams"]["shop"]["routes"]}


def test_a_route_that_cannot_be_derived_is_named_and_rejected(testbed: Testbed) -> None:
    draft = testbed.draft("shop", testbed.shops["fastapi"])
    [warning] = draft.stderr.splitlines()
    assert 'left out PUT "/skus/{sku}", because no GET route returns the version' in warning

    product = testbed.products.add()
    assert Client(testbed).send("PUT", f"/skus/{product.id}", 90).status_code == 404
    assert product.prices == []


def test_openapi_gives_the_same_routes(testbed: Testbed) -> None:
    url, document = testbed.shops["fastapi"], testbed.directory / "openapi.json"
    document.write_text(HTTP.get(f"{url}/openapi.json").text)
    draft = testbed.cli("gateway", "init", "--openapi", document, "--name=shop", "--upstream-url", url)
    discovered = testbed.draft("shop", url)
    assert draft.stderr == discovered.stderr

    # Only OpenAPI has the types of parameters, and lists all reads.
    untyped = {
        key: {k: v for k, v in it.items() if k != "params"} for key, it in routes(draft.stdout).items()
    }
    assert untyped == {key: it for key, it in routes(discovered.stdout).items() if key != ("GET", "/{*path}")}

    gateway = testbed.start_gateway("from-openapi", draft.stdout)
    check_keeps_an_edit(Client(testbed, f"{gateway.url}/shop"), testbed.products.add(), "PUT", "")


def check_keeps_an_edit(client: Client, product: Product, method: str, suffix: str) -> None:
    path = f"/products/{product.id}"
    assert client.send(method, path + suffix, 1).status_code == 428

    client.send("GET", path)
    product.db.execute("UPDATE products SET cents = 200 WHERE id = %s", [product.id])
    stale = client.send(method, path + suffix, 90)
    assert stale.status_code == 412 and f"{path}`" in stale.text

    client.send("GET", path)
    assert [client.send(method, path + suffix, cents).status_code for cents in (180, 170)] == [200, 200]
    assert product.prices == [200, 180, 170]


@pytest.mark.matrix
def test_the_guides_shop_needs_only_a_read(testbed: Testbed, postgres: Postgres) -> None:
    url = testbed.start_guides_shop(postgres.create_database())
    draft = testbed.draft("guide", url)
    assert draft.stderr == ""
    client = Client(testbed, f"{testbed.start_gateway('for-guide', draft.stdout).url}/guide")
    assert client.send("PUT", "/products/1", 1).status_code == 428

    client.send("GET", "/products/1")
    HTTP.put(f"{url}/products/1", json={"cents": 200}, headers={"Authorization": "Bearer ann-token"})
    assert client.send("PUT", "/products/1", 90).status_code == 412

    assert client.send("GET", "/products/1").json() == {"cents": 200}
    assert [client.send("PUT", "/products/1", cents).status_code for cents in (180, 170)] == [200, 200]
    assert client.send("POST", "/products", 300).json() == 2


def test_a_write_takes_its_version_from_the_read_of_another_path(testbed: Testbed) -> None:
    client, product = Client(testbed), testbed.products.add()
    check_keeps_an_edit(client, product, "POST", "/price")

    undo = testbed.cli("run", "undo", client.end())
    assert f"cannot be undone {product.resource}" in undo.stdout


@pytest.mark.matrix_except("fastapi")
@pytest.mark.parametrize("shop", ["fastapi", "axum"])
def test_a_create_needs_no_read_and_is_not_undone(testbed: Testbed, shop: str) -> None:
    client = Client(testbed, f"{testbed.gateway.url}/{shop}")
    path = f"/products/{client.send('POST', '/products', 300).raise_for_status().json()}"
    assert client.send("GET", path).json() == {"cents": 300}

    undo = testbed.cli("run", "undo", client.end(), "--apply", check=False)
    assert undo.returncode == 1 and "cannot be undone products/new" in undo.stdout


@pytest.mark.matrix
def test_a_guarded_write_that_redirects_has_succeeded(testbed: Testbed) -> None:
    client, product = Client(testbed), testbed.products.add()
    client.send("GET", f"/products/{product.id}")
    for cents in (90, 80):
        response = client.send("POST", f"/products/{product.id}/form", cents)
        assert (response.status_code, response.headers["Ringfence-State"]) == (302, "succeeded")
    assert product.prices == [90, 80]


def test_reads_without_a_version_pass(testbed: Testbed) -> None:
    assert "paths" in Client(testbed).send("GET", "/openapi.json").json()


@pytest.mark.matrix_except("fastapi")
@pytest.mark.parametrize("shop", ["fastapi", "axum"])
def test_the_guard_accepts_an_approved_undo(
    testbed: Testbed, spawn: Callable[..., Process], shop: str
) -> None:
    client, product = Client(testbed, f"{testbed.gateway.url}/{shop}"), testbed.products.add()
    client.send("GET", f"/products/{product.id}")
    client.send("PUT", f"/products/{product.id}", 90)

    testbed.add_rule(scope=product.resource, approval="per_operation")
    undo = spawn(testbed.cluster.binaries.ringfence, "run", "undo", client.end(), "--apply", env=testbed.env)
    [request] = wait_until("an approver is asked", lambda: testbed.approvals(product))
    testbed.decide(request, "approve")
    assert (undo.wait(), product.prices) == (0, [90, 100]), undo.stdout + undo.stderr


def test_a_service_without_a_guard_gives_no_draft(testbed: Testbed) -> None:
    url = f"{testbed.shops['fastapi']}/elsewhere"
    result = testbed.cli("gateway", "init", "--guarded", "--upstream-url", url, check=False)
    assert result.returncode != 0 and result.stdout == "" and "has the guard installed" in result.stderr
