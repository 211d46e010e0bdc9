"""An upstream with its own listener keeps its real paths."""

from harness.api import HTTP
from harness.gateway import Reply

from ..http_support import result

OWN_LISTENER = 'listen = "127.0.0.1:0"'


def test_an_own_listener_has_no_path_prefix(make_site):
    site = make_site(OWN_LISTENER)
    client, path = site.client(), f"/{site.id('/files/a')}"
    url, headers = client.gateway.upstream_url("api"), client.run.api.headers
    listing = f"<href>{path}</href>".encode()
    site.upstream.script(Reply(201, headers={"Location": site.upstream.url + path}))
    assert HTTP.put(url + path, headers=headers).headers["location"] == url + path
    site.upstream.script(Reply(207, listing))
    response = HTTP.request("PROPFIND", url + path, headers=headers)
    assert (result(response), response.content) == (207, listing)
    assert result(client.get("/files/a")) == 200
    # The gateway reads the new object once itself.
    assert [request.path for request in site.upstream.requests] == [path] * 4
    assert result(HTTP.get(f"{url}/metrics", headers=headers)) == (404, "not_found")


def test_links_use_the_public_url_of_an_own_listener(make_site):
    site = make_site(f'{OWN_LISTENER}\npublic_url = "https://files.example.test"')
    client, path = site.client(), f"/{site.id('/files/a')}"
    site.upstream.script(Reply(201, headers={"Location": site.upstream.url + path}))
    response = HTTP.put(client.gateway.upstream_url("api") + path, headers=client.run.api.headers)
    assert response.headers["location"] == f"https://files.example.test{path}"
