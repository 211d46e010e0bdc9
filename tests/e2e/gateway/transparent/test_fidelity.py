"""A request reaches the upstream as the client sent it or not at all, and a response returns unchanged."""

import gzip
import zlib

import httpx
import pytest

from harness.api import HTTP
from harness.gateway import Reply

from ..http_support import CONFLICT, FORM, INVALID, JSON, MASK, SECRET, chunked, is_replay, masked, result
from .support import MIB, NOT_ALLOWED, key

OWN_LISTENER = 'listen = "127.0.0.1:0"'


def multipart(boundary, text):
    body = f'--{boundary}\r\nContent-Disposition: form-data; name="a"\r\n\r\n{text}\r\n--{boundary}--\r\n'
    return body.encode(), {"Content-Type": f"multipart/form-data; boundary={boundary}"}


def raw_body(client, path, headers=None):
    """Return a read's headers and its body without decoding it."""
    url = client.gateway.url + client.path(path)
    with HTTP.stream("GET", url, headers=client.run.api.headers | (headers or {})) as response:
        return response.headers, b"".join(response.iter_raw())


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_the_path_and_the_query_arrive_as_sent(site, client, method):
    paths = [
        "/files/",
        "/files/dir/",
        "/files/a//b",
        "/files/%41%2fb%2F%7e",
        "/files/caf%C3%A9%20+&=,:@",
        "/files/%FF%00",
        "/files/100%25",
        "/files/a;v=1",
        "/files/a?",
        "/files/a?z=1&a=2&a=1&flag&empty=&x=%2f+%20",
        "/tickets/007/",
    ]
    assert [result(client.send(method, path)) for path in paths] == [200] * len(paths)
    assert [request.path for request in site.upstream.requests] == [f"/{site.id(path)}" for path in paths]


def test_a_request_that_could_mean_another_object_or_method_is_rejected(site, client):
    for path in (
        "/files/../b",
        "/files/a/./b",
        "/files/%2e%2E/b",
        "/tickets/a%2Fb",
        "/files/a?_method=DELETE",
    ):
        assert result(client.put(path)) == INVALID, path
    assert "params.id" in client.put("/tickets/a%2Fb").text
    assert result(client.put("/by-query?name=a&force=1")) == INVALID
    assert result(client.put("/unrouted")) == (404, "not_found")
    assert site.upstream.requests == []


def test_a_body_arrives_as_sent(site, client):
    cases = [
        (b'{ "b": 1.10, "a": 1, "a": "\\u0041" }\n', JSON),
        (b"{not json", JSON),
        (b"b=2&a=%41+%20&a", FORM),
        (bytes(range(256)), {}),
        (b"", {"Content-Type": "text/plain; charset=ISO-8859-1"}),
        (gzip.compress(b"{}"), JSON | {"Content-Encoding": "gzip"}),
        multipart("first", "text"),
    ]
    for body, headers in cases:
        assert result(client.put("/files/a", body, headers)) == 200
        received = site.upstream.requests[-1]
        assert received.body == body
        for name in ("Content-Type", "Content-Encoding"):
            assert received.headers.get(name) == headers.get(name)
    assert (
        result(
            client.send_raw("PUT", "/files/a", "Transfer-Encoding: chunked", body=chunked(b"a", b"b", b""))
        )
        == 200
    )
    assert site.bodies()[-1] == b"ab"


def test_a_body_is_parsed_only_if_the_route_reads_a_field(site, client):
    assert client.put("/by-field", b"{not json", JSON).is_client_error
    assert site.upstream.requests == []
    body = b'{ "z": 1.0,  "name": "a" }'
    assert site.operation(client.put("/by-field", body, JSON))["resource"] == site.id("/files/a")
    assert site.bodies() == [body]


def test_a_multipart_boundary_is_not_part_of_the_fingerprint(site, client):
    def upload(boundary, text):
        body, headers = multipart(boundary, text)
        return client.post("/tickets", body, headers | key(site.space))

    assert result(upload("first-boundary", "text")) == 201
    assert is_replay(upload("another", "text"))
    assert result(upload("first-boundary", "changed")) == CONFLICT
    assert len(site.upstream.requests) == 1


def test_standard_and_listed_headers_are_forwarded(site, client):
    headers = {
        "Accept-Language": "de",
        "Cache-Control": "no-cache",
        "Content-Disposition": 'attachment; filename="a b"',
        "Content-MD5": "ndTkYSaMgDT1yFZOFVxnpg==",
        "If-Match": 'W/"upstream-7"',
        "If-Unmodified-Since": "Tue, 01 Jul 2025 00:00:00 GMT",
        "Prefer": "return=minimal",
        "User-Agent": "tool/1.0",
        "X-Amz-Meta-Owner": "ops",
        "X-Mode": "0644",
    }
    assert result(client.put("/files/a", headers=headers)) == 200
    [received] = site.upstream.requests
    assert {name: received.headers.get(name) for name in headers} == headers
    assert received.headers["authorization"] == f"Bearer {SECRET}"
    assert client.run.api.token not in str(received.headers.raw)


def test_telemetry_and_the_headers_that_a_route_ignores_are_left_out(site, client):
    names = ["X-Request-Id", "X-Stainless-Lang", "X-Amz-User-Agent", "Baggage", "X-Client-Build"]
    assert result(client.put("/files/a", headers=dict.fromkeys(names, "1"))) == 200
    assert [name for name in names if name in site.upstream.requests[0].headers] == []


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_an_unlisted_header_is_rejected_with_the_setting_to_add(site, client, method):
    response = client.send(method, "/files/a", None, {"X-Dry-Run": "true"})
    assert result(response) == INVALID
    for setting in ('`headers = ["x-dry-run"]`', '`ignore_headers = ["x-dry-run"]`'):
        assert setting in response.json()["detail"]
    assert site.upstream.requests == []


def test_a_wildcard_forwards_any_header_but_a_cookie_or_a_method_override(make_site):
    site = make_site('headers = ["*"]\nignore_headers = ["x-noise"]')
    client = site.client()
    for name in ("Cookie", "X-HTTP-Method-Override", "Ringfence-Grant"):
        assert result(client.get("/files/a", {name: "DELETE"})) == INVALID
    assert result(client.get("/files/a", {"X-Dry-Run": "true", "X-Noise": "1"})) == 200
    [received] = site.upstream.requests
    assert (received.headers.get("x-dry-run"), received.headers.get("x-noise")) == ("true", None)


def test_what_the_gateway_cannot_pass_on_is_rejected(site, client):
    trailer = chunked(b"a") + b"0\r\nX-Checksum: 1\r\n\r\n"
    for response in (
        client.get("/files/a", {"Connection": "Upgrade", "Upgrade": "websocket"}),
        client.send_raw("PUT", "/files/a", "Transfer-Encoding: chunked", "Trailer: X-Checksum", body=trailer),
        client.put("/files/a", headers={"X-Amz-Content-Sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}),
        client.put("/files/a", f"token={MASK}****".encode()),
        client.put("/files/a", client.run.api.token.encode()),
    ):
        assert response.is_client_error and "ringfence-error" in response.headers, response.text
    assert site.upstream.requests == []
    assert result(client.get("/files/a", {"Connection": "Upgrade", "Upgrade": "h2c"})) == 200


def test_whatever_can_change_the_effect_is_in_the_fingerprint(site, client):
    headers = key(site.space) | {"X-Mode": "0644"}
    assert result(client.put("/files/a?x=1", b"x", headers)) == 200
    for path, body, changed in (
        ("/files/a?x=2", b"x", {}),
        ("/files/a/?x=1", b"x", {}),
        ("/files/a?x=1", b"y", {}),
        ("/files/a?x=1", b"x", {"X-Mode": "0755"}),
        ("/files/a?x=1", b"x", {"If-None-Match": "*"}),
        ("/files/a?x=1", b"x", {"Content-Type": "text/html"}),
    ):
        assert result(client.put(path, body, headers | changed)) == CONFLICT, (path, body, changed)
    assert is_replay(client.put("/files/%61?x=1", b"x", headers | {"User-Agent": "b", "X-Request-Id": "2"}))
    assert len(site.upstream.requests) == 1


def test_a_resource_can_come_from_any_part_of_the_request(site, client):
    for path, headers, resource in (
        ("/by-query?name=a", {}, "/files/a"),
        ("/by-header", {"X-Name": "b"}, "/files/b"),
        ("/names/c.json", {}, "/files/c"),
        ("/paths/d%2Fe", {}, "/files/d/e"),
        ("/files//%66/", {}, "/files/f"),
    ):
        assert site.operation(client.put(path, headers=headers))["resource"] == site.id(resource)


def test_any_name_gets_a_resource_id_of_its_own(site, client):
    long, deep = ("n" * 90 + "/") * 10, "d/" * 30
    names = [
        "a%20b",
        "a~20b",
        "%E6%97%A5",
        "*",
        "**",
        "n" * 900,
        "n" * 901,
        f"{long}1",
        f"{long}2",
        f"{deep}1",
        f"{deep}2",
    ]
    resources = [site.operation(client.put(f"/files/{name}"))["resource"] for name in names]
    assert len(set(resources)) == len(names)
    assert all(resource.startswith(site.id("/files/")) for resource in resources)
    assert ["/~~" in resource for resource in resources] == [False] * 7 + [True] * 4


def test_a_route_can_override_whether_its_method_is_a_read(site, client):
    for method in ("OPTIONS", "PROPFIND", "HEAD"):
        assert result(client.send(method, "/files/a")) == 200
    assert result(client.post("/search", b"open")) == 201
    assert (site.operations(), site.upstream.requests[-1].body) == ([], b"open")
    assert site.operation(client.get("/logout"))["state"] == "succeeded"


def test_ranges_conditions_and_etags_pass_through(site, client):
    headers = {"ETag": 'W/"v7"', "Accept-Ranges": "bytes", "Content-Range": "bytes 2-4/10"}
    site.upstream.script(Reply(206, b"234", headers), Reply(304, headers={"ETag": 'W/"v7"'}))
    part = client.get("/files/a", {"Range": "bytes=2-4", "If-Range": '"v7"'})
    assert (result(part), part.content) == (206, b"234")
    assert {name: part.headers.get(name) for name in headers} == headers
    assert result(client.get("/files/a", {"If-None-Match": 'W/"v7"'})) == 304
    ranged, conditional = (request.headers for request in site.upstream.requests)
    assert (ranged["range"], ranged["if-range"], conditional["if-none-match"]) == (
        "bytes=2-4",
        '"v7"',
        'W/"v7"',
    )

    site.upstream.script(Reply(412, b"changed"), Reply(200, headers={"ETag": '"v8"'}), Reply(200))
    rejected = client.put("/files/a", headers={"If-Match": '"v6"'})
    assert (result(rejected), rejected.content) == (412, b"changed")
    assert client.put("/files/a", headers={"If-Match": '"v7"'}).headers["etag"] == '"v8"'
    assert "etag" not in client.get("/files/a").headers


def test_a_head_keeps_the_length_of_its_object(site, client):
    site.upstream.script(Reply(200, b"12345"))
    assert client.send("HEAD", "/files/a").headers["content-length"] == "5"


def test_a_compressed_response_passes_in_a_coding_that_the_gateway_can_search(site, client):
    body = gzip.compress(b"text " * 1000)
    site.upstream.default = Reply(200, body, {"Content-Encoding": "gzip"})
    headers, received = raw_body(client, "/files/a", {"Accept-Encoding": "br, gzip, zstd"})
    assert (headers["content-encoding"], received) == ("gzip", body)
    assert site.upstream.requests[0].headers["accept-encoding"] == "gzip"
    written = client.put("/files/a")
    assert (written.content, site.operation(written)["state"]) == (b"text " * 1000, "succeeded")


def test_a_successful_read_with_the_secret_fails_instead_of_being_altered(site, client):
    text = f"token={SECRET};".encode()
    for reply in (
        Reply(200, text),
        Reply(200, chunks=[text[:12], text[12:]]),
        Reply(200, gzip.compress(text), {"Content-Encoding": "gzip"}),
        Reply(200, zlib.compress(text), {"Content-Encoding": "deflate"}),
        Reply(200, b"", {"X-Token": SECRET}),
    ):
        site.upstream.script(reply)
        response = client.get("/files/a")
        assert result(response) == (403, "forbidden")
        assert SECRET not in response.text + str(response.headers.raw)


def test_a_secret_late_in_a_large_read_aborts_the_response(site, client):
    site.upstream.script(Reply(200, b"." * (9 * MIB) + SECRET.encode() + b"end"))
    received = bytearray()
    url = client.gateway.url + client.path("/files/a")
    with (
        pytest.raises(httpx.TransportError),
        HTTP.stream("GET", url, headers=client.run.api.headers) as response,
    ):
        for chunk in response.iter_raw():
            received += chunk
    assert received and not received.strip(b".")


def test_the_secret_is_masked_in_an_error_and_in_the_response_to_a_write(site, client):
    site.upstream.script(Reply(404, f"no {SECRET}".encode()), Reply(200, f"ok {SECRET}".encode()))
    assert client.get("/files/a").text == f"no {masked(SECRET)}"
    assert client.put("/files/a").text == f"ok {masked(SECRET)}"


def test_an_error_tells_the_client_not_to_retry_if_that_cannot_help(site):
    response = site.client(allow=[site.id("/tickets")]).put("/files/a")
    assert result(response) == NOT_ALLOWED and "retry-after" not in response.headers
    assert response.headers["x-should-retry"] == response.headers["stripe-should-retry"] == "false"


def test_an_error_has_the_format_of_its_client(site):
    client = site.client(allow=[site.id("/tickets")])
    stripe = client.put("/files/a", headers={"User-Agent": "Stripe/v1 PythonBindings/12.0.0"})
    assert (stripe.status_code, stripe.json()["error"]["code"]) == NOT_ALLOWED
    kubectl = client.put(
        "/files/a", headers={"User-Agent": "kubectl/v1.33.0 (linux/amd64) kubernetes/60a317e"}
    )
    assert (kubectl.json()["kind"], kubectl.json()["code"]) == ("Status", 403)


def test_an_own_listener_has_no_path_prefix(make_site):
    site = make_site(OWN_LISTENER)
    client, path = site.client(), f"/{site.id('/files/a')}"
    url, headers = client.gateway.upstream_url("api"), client.run.api.headers
    listing = f"<href>{path}</href>".encode()
    site.upstream.script(Reply(201, headers={"Location": site.upstream.url + path}), Reply(207, listing))
    assert HTTP.put(url + path, headers=headers).headers["location"] == url + path
    response = HTTP.request("PROPFIND", url + path, headers=headers)
    assert (result(response), response.content) == (207, listing)
    assert result(client.get("/files/a")) == 200
    assert [request.path for request in site.upstream.requests] == [path] * 3
    assert result(HTTP.get(f"{url}/metrics", headers=headers)) == (404, "not_found")


def test_links_use_the_public_url_of_an_own_listener(make_site):
    site = make_site(f'{OWN_LISTENER}\npublic_url = "https://files.example.test"')
    client, path = site.client(), f"/{site.id('/files/a')}"
    site.upstream.script(Reply(201, headers={"Location": site.upstream.url + path}))
    response = HTTP.put(client.gateway.upstream_url("api") + path, headers=client.run.api.headers)
    assert response.headers["location"] == f"https://files.example.test{path}"


def test_a_listed_host_selects_the_upstream_with_its_real_paths(make_site):
    site = make_site('hosts = ["api.example.test"]', base="/v2")
    client, path = site.client(), f"/v2/{site.id('/files/a')}"
    for host, expected in (
        ("api.example.test", 200),
        ("API.example.test:443", 200),
        ("other.example.test", (404, "not_found")),
    ):
        assert (
            result(client.gateway.request(client.run.api, "PUT", path, b"x", "", {"Host": host})) == expected
        )
    assert [request.path for request in site.upstream.requests] == [path] * 2


def test_a_listing_under_a_path_prefix_is_an_error(site, client):
    # A sync tool would match none of the listed paths, and delete its local copies.
    site.upstream.script(Reply(207, b"<multistatus/>"))
    response = client.send("PROPFIND", "/files/", None, {"Depth": "1"})
    assert result(response) == INVALID and "`listen`" in response.text


def test_a_caller_without_a_valid_credential_causes_no_connection(make_site, tenant):
    site = make_site()
    revoked = site.client()
    tenant.admin.call("POST", f"/v1/runs/{revoked.run.id}/revoke", {"reason": "test"})
    url = revoked.gateway.url + revoked.path("/files/a")
    for headers in ({}, {"Authorization": "Bearer wrong"}, revoked.run.api.headers):
        for method, body in (("GET", None), ("DELETE", None), ("PUT", b"x")):
            assert HTTP.request(method, url, headers=headers, content=body).status_code == 401
    assert site.upstream.connection_count == 0
    assert result(site.client().put("/files/a")) == 200
    assert site.upstream.connection_count == 1
