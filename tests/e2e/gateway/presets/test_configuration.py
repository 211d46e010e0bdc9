"""`preset`, the stanzas of `gateway init --preset`, and the route keys that presets use."""

import json
import re
import tomllib

import pytest

from approvals.rules.tenant import Run

from ..http_support import BEARER, SECRET, aws_auth, result
from ..transparent.support import FILES, NOT_ALLOWED, SETTLES, route, upstream_table

URL = "https://service.example.test"
NAMES = {
    "s3": "files",
    "git": "code",
    "kubernetes": "k8s",
    "terraform": "states",
    "github": "github",
    "stripe": "stripe",
}
JSON = ("--header", "Content-Type: application/json", "--body")
FORM = ("--header", "Content-Type: application/x-www-form-urlencoded", "--body")
PUSH = f"{'0' * 40} {'1' * 40} refs/heads/main"
PACK = ("--header", "Content-Type: application/x-git-receive-pack-request", "--body")
APPS = "/apis/apps/v1/namespaces/team-a/deployments"
# A request, and its resource and action below the upstream. None means that the request is rejected.
REQUESTS = {
    "s3": [
        (("PUT", "/reports/q1/a.csv"), ("reports/q1/a.csv", "put")),
        (("GET", "/reports/q1/a.csv"), ("reports/q1/a.csv", "read")),
        (("PUT", "/reports/a?uploadId=u&partNumber=1"), ("reports/a", "read")),
        (("POST", "/reports/a?uploads"), ("reports/a", "read")),
        (("PUT", "/reports/a?tagging"), ("reports/a", "configure")),
        (("DELETE", "/reports/a"), ("reports/a", "delete")),
        (("PUT", "/reports"), ("reports", "create_bucket")),
        (("DELETE", "/reports"), ("reports", "delete_bucket")),
        (("PATCH", "/reports/a"), None),
    ],
    "git": [
        (("GET", "/Acme/Site.git/info/refs?service=git-upload-pack"), ("acme/site", "read")),
        (("POST", "/acme/site.git/git-upload-pack"), ("acme/site", "read")),
        (
            ("POST", "/acme/site/git-receive-pack", *PACK, f"{len(PUSH) + 4:04x}{PUSH}0000"),
            ("acme/site/refs/heads/main", "push"),
        ),
        (("DELETE", "/acme/site.git"), None),
    ],
    "kubernetes": [
        (("GET", f"{APPS}/web"), ("team-a/deployments.apps/web", "read")),
        (("POST", APPS, *JSON, '{"metadata": {"name": "web"}}'), ("team-a/deployments.apps/web", "create")),
        (("PATCH", f"{APPS}/web", *JSON, "{}"), ("team-a/deployments.apps/web", "patch")),
        (("PATCH", f"{APPS}/web?dryRun=All", *JSON, "{}"), ("team-a/deployments.apps/web", "read")),
        (("DELETE", "/api/v1/nodes/n1"), ("_cluster/nodes/n1", "delete")),
        (("POST", "/api/v1/namespaces/team-a/pods/web/exec"), None),
        (("GET", f"{APPS}/web", "--header", "Impersonate-User: admin"), None),
    ],
    "terraform": [
        (("GET", "/prod/network"), ("prod/network", "read")),
        (("POST", "/prod/network", *JSON, "{}"), ("prod/network", "save")),
        (("DELETE", "/prod/network"), ("prod/network", "delete")),
        (("LOCK", "/prod/network", *JSON, '{"ID": "a"}'), ("prod/network", "lock")),
        (("POST", "/prod/network/lock", *JSON, '{"ID": "a"}'), ("prod/network", "lock")),
    ],
    "github": [
        (("GET", "/repos/Acme/Site/pulls/7"), ("acme/site/issues/7", "read")),
        (("POST", "/repos/acme/site/issues", *JSON, "{}"), ("acme/site/issues", "create")),
        (("PATCH", "/repos/acme/site/issues/7", *JSON, "{}"), ("acme/site/issues/7", "update")),
        (("PUT", "/repos/acme/site/pulls/7/merge", *JSON, "{}"), ("acme/site/issues/7", "merge")),
        (("DELETE", "/repos/acme/site/git/refs/heads/a/b"), ("acme/site/refs/heads/a/b", "delete")),
        (("POST", "/graphql", *JSON, '{"query": "{ viewer { login } }"}'), ("_graphql/query", "read")),
        (("POST", "/user/keys", *JSON, "{}"), None),
    ],
    "stripe": [
        (("GET", "/v1/customers/cus_1"), ("customers/cus_1", "read")),
        (("POST", "/v1/customers", *FORM, "name=a"), ("customers", "create")),
        (("POST", "/v1/customers/cus_1", *FORM, "name=a"), ("customers/cus_1", "update")),
        (("DELETE", "/v1/customers/cus_1"), ("customers/cus_1", "delete")),
        (("POST", "/v1/charges/ch_1/refunds", *FORM, "amount=5"), ("refunds", "refund")),
        (("POST", "/v1/refunds?amount=5"), None),
    ],
}


def stanza(preset, options="", url=URL):
    auth = aws_auth() if preset == "s3" else BEARER
    return f'[upstreams.api]\npreset = "{preset}"\nurl = "{url}"\nauth = {auth}\n{options}\n'


def own_route(method, path, resource, action, *options):
    keys = {"method": method, "path": path, "resource": resource, "action": action}
    lines = ["[[upstreams.api.routes]]", *(f'{key} = "{value}"' for key, value in keys.items()), *options]
    return "\n".join(lines) + "\n"


@pytest.fixture
def init(binaries):
    return lambda *args, check=True: binaries.cli("gateway", "init", *args, check=check)


@pytest.fixture
def check(binaries, tmp_path):
    """Run `gateway check`, after creating the secret files that the configuration names."""

    def run(config, *args, check=True):
        listen = "" if "listen" in tomllib.loads(config) else 'listen = "127.0.0.1:0"\n'
        secrets = dict.fromkeys(re.findall(r'(?m)^[^#]*?_file = "(.+?)"', config), SECRET)
        secrets |= dict.fromkeys(re.findall(r'(?:secret|id)_file = "(.+?)"', config), SECRET)
        for name, text in {"gateway.toml": listen + config, **secrets}.items():
            (tmp_path / name).touch(mode=0o600)
            (tmp_path / name).write_text(text)
        return binaries.cli(
            "gateway", "check", "--offline", "--config", tmp_path / "gateway.toml", *args, check=check
        )

    return run


@pytest.fixture
def explain(check):
    """Return the plan for a request below `/api`, or None if the gateway would reject it."""

    def run(config, method, path, *args):
        explained = check(config, method, f"/api{path}", *args, "--output", "json", check=False)
        assert "gateway.toml" not in explained.stderr, explained.stderr
        return json.loads(explained.stdout) if explained.returncode == 0 else None

    return run


def target(plan):
    """Return the resource and the action. Reads, which include the parts of an upload, show no action."""
    return plan and (plan["resource"].removeprefix("api/"), plan.get("action", "read"))


@pytest.mark.matrix_except("git")
@pytest.mark.parametrize("preset", NAMES)
def test_init_prints_a_short_stanza_that_passes_check(init, check, preset):
    printed = init("--preset", preset, "--upstream-url", URL)
    [(name, table)] = tomllib.loads(printed.stdout)["upstreams"].items()
    assert (name, table["preset"], table["url"]) == (NAMES[preset], preset, URL)
    assert len(re.findall(r"(?m)^[^#\n]", printed.stdout)) <= 7 and len(printed.stdout.splitlines()) <= 15
    checked = check(printed.stdout)
    assert "is valid" in checked.stdout and checked.stderr == ""


@pytest.mark.matrix
@pytest.mark.parametrize("preset", NAMES)
def test_init_needs_only_the_preset(init, check, preset):
    assert check(init("--preset", preset).stdout).stderr == ""


def test_check_names_a_missing_secret_file(init, binaries, tmp_path):
    config = init("--preset", "stripe", "--upstream-url", URL).stdout
    (tmp_path / "gateway.toml").write_text(config)
    rejected = binaries.cli(
        "gateway", "check", "--offline", "--config", tmp_path / "gateway.toml", check=False
    )
    secret_file = tomllib.loads(config)["upstreams"]["stripe"]["auth"]["secret_file"]
    assert rejected.returncode != 0 and secret_file in rejected.stderr


@pytest.mark.matrix
@pytest.mark.parametrize("preset", NAMES)
def test_the_printed_routes_behave_as_the_preset_does(init, check, explain, preset):
    options = ("--preset", preset, "--name", "api", "--upstream-url", URL)
    short, full = init(*options).stdout, init(*options, "--routes").stdout
    assert len(tomllib.loads(full)["upstreams"]["api"]["routes"]) > 1 and check(full).stderr == ""
    plans = [explain(short, *request) for request, _ in REQUESTS[preset]]
    assert [target(plan) for plan in plans] == [expected for _, expected in REQUESTS[preset]]
    assert [explain(full, *request) for request, _ in REQUESTS[preset]] == plans


@pytest.mark.matrix
def test_a_printed_route_can_be_edited_or_removed(init, explain):
    full = init("--preset", "s3", "--name", "api", "--upstream-url", URL, "--routes").stdout
    edited = full.replace('action = "put"', 'action = "publish"')
    assert target(explain(edited, "PUT", "/reports/a")) == ("reports/a", "publish")
    tables = re.split(r"(?m)^(?=\[\[)", full)
    without = "".join(table for table in tables if 'action = "delete_bucket"' not in table)
    assert explain(full, "DELETE", "/reports") and not explain(without, "DELETE", "/reports")


def test_an_unknown_preset_is_an_error_that_lists_the_presets(init, check):
    for rejected in (init("--preset", "gitlab", check=False), check(stanza("gitlab"), check=False)):
        assert rejected.returncode != 0 and rejected.stdout == ""
        assert all(name in rejected.stderr for name in ("gitlab", *NAMES)), rejected.stderr


@pytest.mark.parametrize(
    ("args", "word"),
    [
        ((), "--preset"),
        (("--preset", "s3", "--openapi", "api.json"), "cannot be used with"),
        (("--preset", "s3", "--name", 'a "b'), "name"),
        (("--preset", "s3", "--upstream-url", "storage.test"), "http(s)://"),
    ],
    ids=["no source", "two sources", "name", "url"],
)
def test_init_rejects_options_that_give_no_valid_stanza(init, args, word):
    rejected = init(*args, check=False)
    assert rejected.returncode != 0 and rejected.stdout == "" and word in rejected.stderr


@pytest.mark.parametrize("options", [(), ("--routes",)], ids=["short", "routes"])
def test_a_name_with_a_dot_is_quoted(init, check, options):
    config = init("--preset", "s3", "--name", "files.eu", "--upstream-url", URL, *options).stdout
    assert "resource: files.eu/reports/a" in check(config, "PUT", "/files.eu/reports/a").stdout


PLAIN = upstream_table(URL, SETTLES)
EXPLICIT = f'[upstreams.api]\nmode = "explicit"\nurl = "{URL}"\n'
ERRORS = {
    "action": (stanza("s3", 'actions = ["read", "write"]'), ("write", "put", "delete_bucket")),
    "explicit": (stanza("s3", 'mode = "explicit"'), ("preset", "mode")),
    "no preset": (upstream_table(URL, 'actions = ["get"]') + route("GET", "/a"), ("actions", "preset")),
    "no routes": (stanza("s3", "actions = []"), ("route",)),
    "ssh": (stanza("git", url="ssh://git@code.test"), ("preset", "https://")),
    "fact": (stanza("s3") + route("GET", "/a", 'when = ["raining"]'), ("when", "raining")),
    "fact without a preset": (PLAIN + route("GET", "/a", 'when = ["raining"]'), ("when", "raining")),
    "same condition": (PLAIN + route("GET", "/a", 'when = ["query:a"]') * 2, ("/a",)),
    "access": (PLAIN + route("GET", "/a", 'access = "all"'), ("part", "write")),
    "part of a write": (PLAIN + route("PUT", "/a", 'access = "part"'), ("access",)),
    "explicit when": (EXPLICIT + route("GET", "/a", 'when = ["query:a"]'), ("when", "transparent")),
    "explicit access": (EXPLICIT + route("GET", "/a", 'access = "part"'), ("access", "transparent")),
}


@pytest.mark.matrix_except("action")
@pytest.mark.parametrize(("config", "words"), ERRORS.values(), ids=ERRORS)
def test_a_contradictory_setting_is_an_error(check, config, words):
    rejected = check(config, check=False)
    assert "unknown field" not in rejected.stderr
    assert rejected.returncode != 0 and all(word in rejected.stderr.lower() for word in words), (
        rejected.stderr
    )


def test_actions_narrow_a_preset(make_gateway, tenant, upstream):
    gateway = make_gateway(stanza("stripe", 'actions = ["read", "create"]', upstream.url), FILES)
    run, form = Run(tenant).api, {"Content-Type": "application/x-www-form-urlencoded"}
    assert result(gateway.request(run, "GET", "/api/v1/customers/cus_1")) == 200
    assert result(gateway.request(run, "POST", "/api/v1/customers", b"name=a", "", form)) == 201
    # A refund also matches the route that creates any object, and must not fall back to it.
    for method, path, action in (("POST", "refunds", "refund"), ("DELETE", "customers/cus_1", "delete")):
        response = gateway.request(run, method, f"/api/v1/{path}", b"", "", form)
        assert response.status_code == 403 and action in response.text
    assert len(upstream.requests) == 2


def test_no_actions_leave_only_the_own_routes(explain):
    config = stanza("stripe", "actions = []") + own_route("GET", "/v1/balance", "api/money", "read")
    assert target(explain(config, "GET", "/v1/balance")) == ("money", "read")
    assert explain(config, "GET", "/v1/customers") is None


def test_own_routes_extend_and_override_a_preset(init, explain):
    full = init("--preset", "s3", "--name", "api", "--upstream-url", URL, "--routes").stdout
    routes = tomllib.loads(full)["upstreams"]["api"]["routes"]
    [path] = (
        each["path"]
        for each in routes
        if (each["method"], each.get("action"), each.get("when")) == ("PUT", "put", None)
    )
    config = (
        stanza("s3")
        + own_route("PUT", path, "api/everything", "publish")
        + own_route("PATCH", "/{bucket}/{*key}", "api/{bucket}/{key}", "append")
    )
    assert target(explain(config, "PUT", "/reports/a")) == ("everything", "publish")
    assert target(explain(config, "PATCH", "/reports/a")) == ("reports/a", "append")
    assert target(explain(config, "PUT", "/reports/a?tagging")) == ("reports/a", "configure")
    assert target(explain(config, "GET", "/reports/a")) == ("reports/a", "read")


@pytest.mark.matrix
@pytest.mark.parametrize("order", [1, -1], ids=["default first", "default last"])
def test_when_selects_a_route_by_its_query(explain, order):
    routes = [
        own_route("PUT", "/{id}", "api/{id}", "replace"),
        own_route("PUT", "/{id}", "api/{id}", "share", 'when = ["query:acl", "query:owner"]'),
    ]
    config = upstream_table(URL, f'{SETTLES}\nquery = ["*"]') + "".join(routes[::order])
    actions = {
        "": "replace",
        "?acl": "share",
        "?a=1&owner=b": "share",
        "?%61cl=": "share",
        "?a=acl": "replace",
    }
    assert {query: explain(config, "PUT", f"/a{query}")["action"] for query in actions} == actions


def test_when_can_match_any_query(explain):
    config = upstream_table(URL, f'{SETTLES}\nquery = ["*"]')
    config += own_route("PUT", "/{id}", "api/{id}", "configure", 'when = ["query:*"]')
    assert (explain(config, "PUT", "/a?b")["action"], explain(config, "PUT", "/a")) == ("configure", None)


def test_literal_segments_can_follow_a_wildcard(explain):
    config = PLAIN + own_route("PUT", "/{*name}", "api/{name}", "put")
    config += own_route("PUT", "/{*name}/meta/tags", "api/{name}", "tag")
    assert target(explain(config, "PUT", "/a/meta/tags/b/meta/tags")) == ("a/meta/tags/b", "tag")
    assert target(explain(config, "PUT", "/a/b/tags")) == ("a/b/tags", "put")


def test_access_changes_what_a_read_needs(make_gateway, tenant, upstream):
    routes = [
        route("GET", "/files", resource="/files"),
        route("GET", "/index", 'access = "part"', resource="/files"),
        route("POST", "/files/{id}/preview", 'kind = "read"', 'access = "write"', resource="/files/{id}"),
        route("GET", "/files/{id}"),
    ]
    gateway = make_gateway(upstream_table(upstream.url) + "".join(routes), FILES)

    def send(run, method, path):
        return result(gateway.request(run.api, method, f"/api/{path}", key=""))

    limited, reader = Run(tenant, allow=["ops/files/a"]), Run(tenant, authority="propose")
    assert [send(limited, "GET", path) for path in ("ops/index", "ops/files", "dev/index")] == [
        200,
        NOT_ALLOWED,
        NOT_ALLOWED,
    ]
    assert (send(limited, "POST", "ops/files/a/preview"), send(reader, "GET", "ops/files/a")) == (201, 200)
    assert send(reader, "POST", "ops/files/a/preview")[0] == 403
    assert (len(upstream.requests), tenant.auditor.items("/v1/operations")) == (3, [])


@pytest.mark.matrix
def test_hosts_default_to_the_upstream_s_address(make_gateway, tenant, upstream):
    # The gateway is sent no request for the two upstreams that are not on loopback.
    tables = {
        "local": upstream_table(upstream.url, name="local"),
        "remote": upstream_table(f"{URL}:8443/v2", name="remote"),
        "named": upstream_table("https://inner.test", 'hosts = ["outer.test"]', "named"),
        "explicit": '[upstreams.explicit]\nmode = "explicit"\nurl = "http://127.0.0.1:1"\n',
    }
    gateway = make_gateway(
        "".join(table + route("GET", "/a", upstream=name) for name, table in tables.items()), FILES
    )
    run = Run(tenant).api
    listing = gateway.request(run, "GET", "/_ringfence/upstreams").text
    local = (f"127.0.0.1:{upstream.port}", "local.ringfence.test")
    assert all(host in listing for host in (*local, "service.example.test:8443", "outer.test")), listing
    assert not any(f"{name}.ringfence.test" in listing for name in ("remote", "named", "explicit")), listing
    assert SECRET not in listing and gateway.get("/_ringfence/upstreams").status_code == 401
    for host in local:
        assert result(gateway.request(run, "GET", "/ops/a", headers={"Host": host})) == 200


def test_upstreams_of_an_earlier_configuration_can_share_an_address(check):
    tables = (upstream_table(f"{URL}/{name}", name=name) + route("GET", "/a", upstream=name) for name in "ab")
    assert "is valid" in check("".join(tables)).stdout
