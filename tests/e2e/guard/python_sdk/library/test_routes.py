"""Route options, stored responses and mistakes in handlers."""

import json
from dataclasses import replace
from urllib.parse import urlencode

import pytest
from ringfence import ConfigurationError
from ringfence.fingerprint import fingerprint
from ringfence.guard import Request, Response, Route

from guard.sql.support import CREATE, PREVIEW

from ..support import CURRENT
from .support import ROUTE, approved, create, headers_for, outcome, request_for


def test_handler_that_skips_the_version_check_is_rolled_back(guard, db, name, stored):
    def careless(write):
        db.execute("INSERT INTO items VALUES (%s, 1)", [name])

    with pytest.raises(ConfigurationError, match="next_version"):
        guard.execute(db, ROUTE, request_for(name), careless)
    assert not stored()


def test_previews_are_opt_in(guard, db, name):
    response = guard.execute(db, Route("item/{id}", "put"), request_for(name, CREATE | PREVIEW), pytest.fail)
    assert outcome(response) == "invalid_precondition"


def test_conflict_names_the_declared_resolver(guard, db, name):
    response = guard.execute(db, replace(ROUTE, conflicts="owner"), request_for(name, CURRENT), create)
    assert json.loads(response.body)["resolver"] == "owner"


def test_business_key_deduplicates_an_action(guard, db, name):
    route = Route("item/{id}", "refund", versioned=False, alone=True, business_key=lambda command: command)
    for headers, body, expected in (
        (CURRENT, b'"a"', "invalid_precondition"),
        ({}, b'"a"', "created"),
        ({}, b'"a"', "reused"),
        ({}, b'"b"', "created"),
        ({}, rb'"\u0000"', "invalid_field"),
    ):
        assert (
            outcome(guard.execute(db, route, request_for(name, headers, body), lambda write: None))
            == expected
        )


def test_input_outside_the_fingerprint_is_rejected(guard, db, name):
    request = replace(request_for(name), query={"force": "1"})
    assert outcome(guard.execute(db, ROUTE, request, create)) == "unknown_field"
    route = replace(ROUTE, command=lambda request: dict(request.query), command_headers=["X-Region"])
    assert outcome(guard.execute(db, route, request, create)) == "created"
    for change in ({"query": {}}, {"headers": request.headers | {"x-region": "eu"}}):
        assert outcome(guard.execute(db, route, replace(request, **change), create)) == "fingerprint_conflict"


def command_of(guard, db, name, changes, **options):
    request = replace(request_for(name, CREATE | PREVIEW, b'{"a": 1, "b": 2}'), **changes)
    return json.loads(guard.execute(db, replace(ROUTE, **options), request, create).body)["command"]


def test_inputs_that_a_command_leaves_out_are_added(guard, db, name):
    def command(changes, **options):
        return command_of(guard, db, name, changes, **options)

    body, query, params = {"a": 1, "b": 2}, {"query": {"n": "5"}}, {"params": {"id": name, "member": "ana"}}
    whole = {"command": lambda request: request.json()}
    assert command(query, **whole) == {"body": body, "query": {"n": ["5"]}}
    assert command(params, **whole) == command(params) == {"body": body, "params": {"member": "ana"}}
    assert command({}, validate=lambda sent: {"a": sent["a"]}) == {"body": {"a": 1}, "members": {"b": 2}}
    picked = {"command": lambda request: {**request.json(), "m": dict(request.query).get("m")}}
    assert command(query, **picked) == {"body": body | {"m": None}, "query": {"n": ["5"]}}
    assert command({}, validate=lambda sent: {k: v for k, v in sent.items() if k == "a"})["members"] == {
        "b": 2
    }
    masked = [
        command({"body": sent}, validate=lambda _: {"a": "*" * 10}) for sent in (b'{"a": 1}', b'{"a": 2}')
    ]
    assert masked[0] != masked[1]
    unread = [command({"body": sent}, command=lambda request: None) for sent in (b"1", b"2", b"")]
    assert (unread[0] != unread[1], unread[2]) == (True, None)


def test_inputs_that_a_command_reads_or_ignores_leave_it_unchanged(guard, db, name):
    def command(changes, **options):
        return command_of(guard, db, name, changes, **options)

    inputs = {"query": {"n": "5"}, "params": {"id": name, "member": "ana"}}
    assert command(inputs, command=lambda r: [r.json()["a"], r.query.get("n"), r.params["member"]]) == [
        1,
        "5",
        "ana",
    ]
    assert command(inputs, command=lambda r: {**r.json(), **r.query, **r.params}).keys() == {
        *"abn",
        "id",
        "member",
    }
    assert command({}, validate=lambda sent: {"sum": sent["a"] + sent.get("b")}) == {"sum": 3}
    assert command({}, validate=lambda sent: {"all": sent}) == {"all": {"a": 1, "b": 2}}
    assert command(inputs, ignore=["n", "member", "b"]) == {"a": 1}


@pytest.mark.parametrize(
    "copy",
    [
        lambda query: {"body": {"n": 1}, "query": dict(query)},
        lambda query: {str(key): int(value) for key, value in query.items()},
        lambda query: [list(pair) for pair in query.items()],
        lambda query: [{"name": key, "value": value} for key, value in query.items()],
        urlencode,
    ],
)
def test_copied_query_is_not_added_again(guard, db, name, copy):
    query = {"n": "5", "m": "6"}
    inputs = {"query": query, "body": b""}
    assert command_of(guard, db, name, inputs, command=lambda r: copy(r.query)) == copy(query)


@pytest.mark.parametrize("section", ["query", "params"])
def test_parameter_counts_although_its_name_and_value_occur_in_the_command(guard, db, name, section):
    def command(request):
        return request.json() | {"color": "color" in list(getattr(request, section))}

    def send(headers, copies):
        inputs = {"params": {"id": name}, "query": {}}
        inputs[section]["copies"] = copies
        request = Request("PUT", "/", headers, body=json.dumps(body).encode(), **inputs)
        response = guard.execute(db, route, request, lambda _: {})
        assert "ringfence-paired" not in response.headers
        return outcome(response)

    route = replace(ROUTE, command=command, versioned=False)
    body, resource = {"copies": 1, "to": 50, "color": False}, f"item/{name}"
    headers = approved(name, body)
    outcomes = [send(headers, copies) for copies in ("50", "1", "1", "50")]
    assert outcomes == ["approval_mismatch", "created", "replayed", "fingerprint_conflict"]

    # An earlier guard has stored this write without the parameter.
    headers = headers_for(name, {})
    assert send(headers, "50") == "created"
    db.execute(
        "UPDATE ringfence.operations SET fingerprint = %s, headers = '[]' WHERE resource = %s",
        [fingerprint("default", resource, "put", body), resource],
    )
    assert [send(headers, "50"), send(headers, "7")] == ["replayed", "fingerprint_conflict"]


def test_resource_can_be_an_escaped_part_of_the_command(guard, db, name):
    route = Route("item/{id}/{command[file]}", "put", escape=True)
    for body, expected in ((b'{"file": "a b"}', "created"), (b"{}", "invalid_resource")):
        request = replace(request_for(f"{name}/a~20b", body=body), params={"id": name})
        assert outcome(guard.execute(db, route, request, create)) == expected


def test_unrepresentable_commands_are_client_errors(guard, db, name):
    for body in (b"NaN", b"1e999", b"9" * 5000, b"\xff", rb'"\ud800"', rb'{"\ud800": 1}', b"[" * 100_000):
        assert guard.execute(db, ROUTE, request_for(name, body=body), pytest.fail).status in (400, 422)


@pytest.mark.parametrize(("size", "retry"), [(65_536, "replayed"), (65_537, "answer_too_large")])
def test_large_response_is_sent_but_not_stored(guard, db, name, size, retry):
    request = request_for(name)
    first = guard.execute(db, ROUTE, request, lambda write: create(write) and Response(body=bytes(size)))
    assert len(first.body) == size
    assert outcome(guard.execute(db, ROUTE, request, pytest.fail)) == retry
    assert request.headers["ringfence-grant"] not in repr(request)


class MultiDict(dict):
    """Like aiohttp's: a key gives its first value, and `items` gives all."""

    def __init__(self, *pairs):
        super().__init__(reversed(pairs))
        self._pairs = pairs

    def items(self):
        return self._pairs

    def getall(self, name):
        return [value for key, value in self._pairs if key == name]


def preview_of(guard, db, name, route, headers=(), **request):
    sent = MultiDict(*(headers_for(name, PREVIEW) | request.pop("replace", {})).items(), *headers)
    response = guard.execute(
        db, route, Request("PUT", "/", sent, {"id": name}, **request), lambda write: None
    )
    return json.loads(response.body)


def test_every_value_of_a_repeated_header_or_parameter_is_in_the_command(guard, db, name):
    route = Route(
        "item/{id}", "put", versioned=False, previews=True, command_headers=["X-Account"], command=lambda _: 1
    )
    headers, query = [("X-Account", "other"), ("x-account", "main")], MultiDict(("n", "1"), ("n", "2"))
    assert preview_of(guard, db, name, route, headers, query=query)["command"] == {
        "body": 1,
        "headers": {"x-account": "other, main"},
        "query": {"n": ["1", "2"]},
    }


def test_form_is_parsed_if_the_framework_has_not_done_so(guard, db, name):
    def send(media_type, body):
        route = Route("item/{id}", "put", versioned=False, previews=True, form=True)
        return preview_of(guard, db, name, route, body=body, replace={"Content-Type": media_type})

    encoded = "application/x-www-form-urlencoded"
    assert send(encoded, b"text=m%C3%A1s+1&tag=a&tag=")["command"] == {"text": "más 1", "tag": ["a", ""]}
    assert send(encoded, b"text=%FF")["error"] == "invalid_field"
    with pytest.raises(ConfigurationError, match="form="):
        send("multipart/form-data; boundary=x", b"--x--")


def submit(guard, db, name, route, headers, fields):
    headers = headers | {"Content-Type": "application/x-www-form-urlencoded"}
    request = Request("PUT", "/", headers, {"id": name}, urlencode(fields).encode())
    return guard.execute(db, route, request, lambda write: None)


@pytest.mark.matrix_except("options0-*")
@pytest.mark.parametrize("field", ["csrfmiddlewaretoken", "csrf_token"])
@pytest.mark.parametrize(
    ("options", "command"),
    [
        ({}, {"text": "a"}),
        ({"command": lambda _: 1}, {"body": 1, "content": {"text": "a"}}),
        ({"validate": lambda form: form["text"]}, "a"),
    ],
)
def test_approval_and_retry_of_a_form_survive_a_new_csrf_token(guard, db, name, field, options, command):
    route, headers = Route("item/{id}", "put", versioned=False, form=True, **options), approved(name, command)

    def send(text, token):
        return outcome(submit(guard, db, name, route, headers, {"text": text, field: token}))

    assert [send("b", "1"), send("a", "2"), send("a", "3")] == ["approval_mismatch", "created", "replayed"]


def test_earlier_approval_with_a_csrf_token_still_matches(guard, db, name):
    route, fields = Route("item/{id}", "put", versioned=False, form=True), {"text": "a", "csrf_token": "1"}
    assert outcome(submit(guard, db, name, route, approved(name, fields), fields)) == "created"


def test_json_member_named_like_a_csrf_token_is_in_the_command(guard, db, name):
    route = Route("item/{id}", "put", versioned=False, previews=True)
    command = preview_of(guard, db, name, route, body=b'{"csrf_token": 1}')["command"]
    assert list(command["csrf_token"]) == ["hmac"]


def test_rejection_of_a_form_names_the_missing_option(guard, db, name):
    response = submit(guard, db, name, ROUTE, headers_for(name), {"text": "a"})
    assert outcome(response) == "unsupported_media_type"
    assert b"form=True" in response.body
