"""The errors and warnings of `gateway check`, and the drafts of `gateway init`."""

import json
import re
import subprocess
import tomllib

import pytest

from approvals.rules.tenant import Run
from harness.gateway import Reply

from ..http_support import SECRET, result
from .support import FILES, SETTLES, STALE, api_config, route, upstream_table

URL = "http://api.test"
PUT = route("PUT", "/files/{id}")
EXPLICIT = f'[upstreams.api]\nmode = "explicit"\nurl = "{URL}"\n'
NEEDS_MODE = 'needs `mode = "transparent"`'


def table(options=SETTLES, name="api"):
    return upstream_table(URL, options, name)


def put(*options):
    return route("PUT", "/files/{id}", *options)


@pytest.fixture
def check(binaries, tmp_path):
    def run(config, *args, check=True):
        listen = "" if re.search(r"(?m)^listen = .*:7300", config) else 'listen = "127.0.0.1:0"\n'
        for name, text in {"gateway.toml": listen + config, "api.token": SECRET, **FILES}.items():
            (tmp_path / name).touch(mode=0o600)
            (tmp_path / name).write_text(text)
        return binaries.cli("gateway", "check", "--config", tmp_path / "gateway.toml", *args, check=check)

    return run


ERRORS = {
    "no-break space": ("# \u00a0\n[upstreams.api]\nurl =\u00a0''", "line 4: column 6 has a no-break space"),
    "creates": (EXPLICIT + put("creates = true"), f"`creates` {NEEDS_MODE}"),
    "repeatable": (EXPLICIT + put("repeatable = true"), f"`repeatable` {NEEDS_MODE}"),
    "settle_ms": (f"{EXPLICIT}{SETTLES}\n{PUT}", f"`settle_ms` {NEEDS_MODE}"),
    "stale_check": (EXPLICIT + put("stale_check = true"), f"`stale_check` {NEEDS_MODE}"),
    "also": (EXPLICIT + put('also = [{ resource = "a/b" }]'), f"`also` {NEEDS_MODE}"),
    "mode": (EXPLICIT.replace("explicit", "automatic") + PUT, "transparent"),
    "every call": (table('approval = "every_call"') + PUT, "never blocks a read"),
    "repeatable create": (table() + put("creates = true", "repeatable = true"), "remove `creates` or"),
    "creating read": (table() + route("GET", "/files", "creates = true"), 'set `kind = "write"`'),
    "no time to settle": (table("settle_ms = 0") + PUT, "from 1 to 3600000"),
    "unchecked version": (table() + put("version.required = true", "stale_check = false"), "stale check"),
    "credential header": (table() + put('headers = ["authorization"]'), "cannot be forwarded"),
    "header name": (table() + put('ignore_headers = ["x y"]'), "not a header name"),
    "dropped header": (table() + route("PUT", "/a", resource="/{header:x-name}"), "x-name"),
    "no mode": (table().replace('mode = "transparent"', "") + PUT, "`mode` is missing"),
    "two lists": (table() + put('also = [{ resource = "a/{/a/*}/{/b/*}" }]'), "only one pointer"),
    "body test": (table() + put('status.body = [{ outcome = "failed" }]'), "`status.body`"),
    "public url": (table('public_url = "https://a.test"') + PUT, "needs its `listen`"),
    "plaintext listener": (table('listen = "0.0.0.0:0"') + PUT, "insecure_plaintext"),
    "host pattern": (table('hosts = ["*.test"]') + PUT, "`hosts` must list host names"),
    "shared host": (
        table('hosts = ["a.test"]')
        + PUT
        + table('hosts = ["A.test"]', "b")
        + route("GET", "/a", upstream="b"),
        "listed twice",
    ),
}


@pytest.mark.matrix_except("credential header", "plaintext listener")
@pytest.mark.parametrize(("config", "message"), ERRORS.values(), ids=ERRORS)
def test_a_contradictory_setting_is_an_error(check, config, message):
    rejected = check(config, check=False)
    assert rejected.returncode != 0 and message in rejected.stderr, rejected.stderr


LOWERCASE = 'params.id = "lowercase"'
# A doubtful configuration, the route and the advice in its warning, and the corrected configuration.
DOUBTS = {
    "no settle_ms": (table("") + PUT, "PUT /{space}/files/{id}", "`settle_ms`", table() + PUT),
    "read with an effect": (
        table() + route("GET", "/auth.revoke"),
        "GET /{space}/auth.revoke",
        "`kind`",
        table() + route("GET", "/auth.revoke", 'kind = "write"'),
    ),
    "create": (
        table() + PUT + route("POST", "/files"),
        "POST /{space}/files",
        "`creates = true`",
        table() + PUT + route("POST", "/files", "creates = true"),
    ),
    "case": (
        table() + put(LOWERCASE) + route("GET", "/files/{id}"),
        "GET /{space}/files/{id}",
        "two resource IDs",
        table() + put(LOWERCASE) + route("GET", "/files/{id}", LOWERCASE),
    ),
    "coarse resource": (
        table() + "".join(route(method, "/files/{id}", resource="/files") for method in ("GET", "PUT")),
        "GET /{space}/files/{id}",
        "leaves out a path parameter",
        table() + PUT + route("GET", "/files/{id}"),
    ),
}


@pytest.mark.matrix_except("no settle_ms")
@pytest.mark.parametrize(("config", "name", "advice", "corrected"), DOUBTS.values(), ids=DOUBTS)
def test_a_doubtful_route_causes_a_warning_until_it_is_corrected(check, config, name, advice, corrected):
    [warning] = check(config).stderr.splitlines()
    assert warning.startswith("warning: upstreams.api") and name in warning and advice in warning
    assert check(corrected).stderr == ""


def test_check_explains_a_transparent_request(check):
    request = ("MOVE", "/api/s/files/a", "--header", "Destination: /api/s/files/b", "--output", "json")
    plan = json.loads(check(api_config(URL), *request).stdout)
    assert (plan["resource"], plan["other_resources"]) == ("s/files/a", ["s/files/b"])
    assert (plan["stale_check"], plan["after_lost_response"]) == (True, "wait for it to settle")
    rejected = check(api_config(URL), *request[:4], "--header", "X-Dry-Run: 1", check=False)
    assert rejected.returncode != 0 and "ignore_headers" in rejected.stderr


OWNER = {"name": "owner", "in": "path", "description": "The name is not case sensitive."}
FILE = {"name": "file", "in": "path", "x-multi-segment": True}
SENDER = {"name": "From", "in": "header", "required": True}
DOCUMENT = {
    "openapi": "3.0.3",
    "servers": [{"url": URL}],
    "components": {"securitySchemes": {"key": {"type": "apiKey", "in": "header", "name": "X-Token"}}},
    "security": [{"key": []}],
    "paths": {
        "/repos/{owner}/contents/{file}": {"parameters": [OWNER, FILE], "get": {}, "put": {}},
        "/repos/{owner}/issues": {
            "parameters": [OWNER],
            "post": {"tags": ["Issues"], "parameters": [SENDER], "responses": {"201": {}}},
        },
        "/charges/{id}": {"post": {"description": "Updates the charge."}},
        "/auth.revoke": {"get": {"description": "Revokes a token."}},
    },
}


@pytest.fixture
def init(binaries, tmp_path):
    def run(*args, document=DOCUMENT, check=True):
        (file := tmp_path / "openapi.json").write_text(json.dumps(document))
        return binaries.cli("gateway", "init", "--openapi", file, "--name", "api", *args, check=check)

    return run


def routes(draft):
    found = tomllib.loads(draft.stdout)["upstreams"]["api"]["routes"]
    return {f"{each['method']} {each['path']}": each for each in found}


def test_a_draft_protects_ordinary_clients_without_edits(init, make_gateway, tenant, upstream):
    draft = init("--upstream-url", upstream.url).stdout.replace(":7300", ":0")
    gateway, first, second = make_gateway(draft, {"api.token": SECRET}), Run(tenant).api, Run(tenant).api
    assert result(gateway.request(first, "GET", "/api/repos/acme/contents/src/main.py")) == 200
    assert result(gateway.request(second, "PUT", "/api/repos/Acme/contents/src/main.py", b"x", "")) == 200
    assert result(gateway.request(first, "PUT", "/api/repos/acme/contents/src/main.py", b"y", "")) == STALE
    upstream.script(Reply(502))
    for run, status in ((first, 502), (second, 201)):
        response = gateway.request(run, "POST", "/api/repos/acme/issues", {}, "", {"From": "a@example.test"})
        assert result(response) == status
    received = upstream.requests[-1].headers
    assert (received["x-token"], received["from"]) == (SECRET, "a@example.test")


def test_check_warns_until_the_guesses_of_a_draft_are_reviewed(init, check):
    draft = init()
    assert routes(draft)["GET /auth.revoke"]["kind"] == "write"
    assert routes(draft)["POST /charges/{id}"]["action"] == "update"
    assert re.search(r'# Guess: .*\nkind = "write"', draft.stdout)
    assert not re.search(r"# Guess: .*\ncreates", draft.stdout)
    [warning] = check(draft.stdout).stderr.splitlines()
    assert f"{draft.stdout.count('# Guess:')} of the draft's guesses" in warning
    assert check(re.sub(r"# Guess:.*\n", "", draft.stdout)).stderr == ""


def test_paths_and_tags_select_the_routes_of_a_draft(init):
    contents = {"GET /repos/{owner}/contents/{*file}", "PUT /repos/{owner}/contents/{*file}"}
    assert set(routes(init("--path", "/repos/*/contents"))) == contents
    assert set(routes(init("--tag", "issues"))) == {"POST /repos/{owner}/issues"}
    assert len(routes(init("--path", "/charges", "--path", "/auth.*", "--tag", "Issues"))) == 3
    for option, value in (("--path", "/repo"), ("--tag", "pulls")):
        rejected = init(option, value, check=False)
        assert rejected.returncode != 0 and value in rejected.stderr and rejected.stdout == ""


def test_a_draft_follows_references_to_local_files(init, binaries, tmp_path):
    (tmp_path / "paths.json").write_text(json.dumps(DOCUMENT["paths"]))
    split = DOCUMENT | {
        "paths": {path: {"$ref": f"paths.json#/{path.replace('/', '~1')}"} for path in DOCUMENT["paths"]}
    }
    assert init(document=split).stdout == init().stdout

    remote = init(document=DOCUMENT | {"paths": {"/a": {"$ref": f"{URL}/a.json"}}}, check=False)
    assert remote.returncode == 1 and f"`{URL}/a.json`" in remote.stderr

    command = [binaries.ringfence, "gateway", "init", "--openapi", "-"]
    piped = subprocess.run(
        command, input=json.dumps(split), cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert piped.returncode == 1 and "standard input" in piped.stderr


def test_a_draft_prefers_the_authorization_header_among_equal_schemes(init):
    in_header = {"type": "apiKey", "in": "header"}
    schemes = {
        "impersonation": in_header | {"name": "Sudo"},
        "token": in_header | {"name": "Authorization", "description": 'Prepend "token" and a space.'},
    }
    security = {"components": {"securitySchemes": schemes}, "security": [{name: []} for name in schemes]}
    draft = init(document=DOCUMENT | security).stdout
    assert tomllib.loads(draft)["upstreams"]["api"]["auth"]["name"] == "Authorization"
    assert re.search(r"# Guess: .*\nauth = ", draft)
