"""Which text is masked, how a masked response is marked, and that a mask is never written back."""

import base64
import html
import json
import re
import threading
import time
from urllib.parse import quote

import httpx
import pytest

from harness.api import HTTP
from harness.gateway import Reply

from .http_support import (
    AWS_FILES,
    FORM,
    INVALID,
    JSON,
    MASK,
    SECRET,
    TICKET,
    aws_auth,
    is_replay,
    masked,
    result,
)

CHARACTER_SPELLINGS = [
    "%{:02X}".format,
    "%{:02x}".format,
    "\\u{:04X}".format,
    "\\u{:04x}".format,
    "&#{};".format,
    "&#x{:X};".format,
]


def spell(text, spelling, characters=None):
    """Encode the given characters of a text. Default: all."""
    return "".join(spelling(ord(each)) if each in (characters or text) else each for each in text)


def spellings(text):
    """Return ways to write a text that contains punctuation, character by character."""
    punctuation = "".join(each for each in text if not each.isalnum())
    percent, escaped = (
        spell(text, "%{:02X}".format, punctuation),
        spell(text, "\\u{:04X}".format, punctuation),
    )
    return [
        text,
        *(spell(text, spelling) for spelling in CHARACTER_SPELLINGS),
        *(spell(text, spelling, punctuation[1]) for spelling in CHARACTER_SPELLINGS),
        "".join(spell(each, [chr, *CHARACTER_SPELLINGS][n % 7]) for n, each in enumerate(text)),
        quote(percent),
        quote(escaped),
        json.dumps(escaped)[1:-1],
        html.escape(spell(text, "&#{};".format, punctuation)),
    ]


def is_marked(response):
    return response.headers.get("ringfence-masked") == "true"


def stream(agent):
    return HTTP.stream("GET", agent.gateway.url + TICKET, headers=agent.run.api.headers)


def test_every_spelling_of_a_secret_is_masked(make_agent, upstream):
    named = html.escape(SECRET).replace("/", "&sol;").replace("+", "&plus;").replace("=", "&equals;")
    agent, texts = make_agent(), [*spellings(SECRET), named, SECRET.replace("/", "\\/")]
    assert SECRET.replace("+", "\\u002B") in texts and SECRET.replace("+", "%2B") in texts
    upstream.default = Reply(body="\n".join(f"<{text}>" for text in texts).encode())
    for response in (agent.read(), agent.create()):
        assert response.text.split("\n") == [f"<{masked(text)}>" for text in texts]


def test_a_secret_beyond_ascii_is_masked(make_agent, upstream):
    secret = 'pä ss"\\wörd😀7Qx'
    agent = make_agent(
        auth='{ type = "basic", username = "bot", secret_file = "secret" }', files={"secret": secret}
    )
    texts = [
        secret,
        json.dumps(secret)[1:-1],
        json.dumps(secret, ensure_ascii=False)[1:-1],
        quote(secret),
        quote(secret).replace("%20", "+"),
        html.escape(secret).encode("ascii", "xmlcharrefreplace").decode(),
    ]
    upstream.script(Reply(body="\n".join(texts).encode()))
    assert agent.read().text.split("\n") == [masked(text) for text in texts]


@pytest.mark.parametrize(
    ("encode", "decode"),
    [
        (base64.b64encode, base64.b64decode),
        (base64.urlsafe_b64encode, base64.urlsafe_b64decode),
        (base64.encodebytes, base64.decodebytes),
        (lambda raw: base64.encodebytes(raw).replace(b"\n", b"\r\n"), base64.decodebytes),
        (base64.b16encode, base64.b16decode),
        (lambda raw: raw.hex().encode(), lambda text: bytes.fromhex(text.decode())),
    ],
    ids=["base64", "base64url", "wrapped", "wrapped with CRLF", "upper hex", "lower hex"],
)
def test_an_encoded_secret_is_replaced_by_an_encoded_mask(make_agent, upstream, encode, decode):
    agent = make_agent()
    # A wrapped line holds 57 bytes, so the secret crosses its end.
    for prefix in ("x" * 45, "x" * 46, "x" * 47):
        body = encode(f"{prefix}{SECRET}yyyy".encode())
        upstream.script(Reply(body=body))
        response = agent.read()
        # In base64, the first and last byte of the secret can share a character with their neighbours.
        decoded = decode(response.content)
        assert re.fullmatch(rb"(?s)%b.?\*rfmk\*+.yyyy" % prefix.encode(), decoded), decoded
        assert len(decoded) == len(f"{prefix}{SECRET}yyyy")
        assert len(response.content) == len(body) and is_marked(response)


def test_only_the_secret_of_the_responding_upstream_is_masked_in_its_exact_case(make_agent, upstream):
    database = f"""
        [upstreams.database]
        url = "{upstream.url}"
        auth = {{ type = "basic", username = "admin", secret_file = "password" }}
        routes = [{{ method = "GET", path = "/status", resource = "database/status" }}]"""
    agent = make_agent(top=database, files={"password": "postgres"})
    body = {"image": "Postgres:16", "user": "postgres", "token": SECRET.upper()}
    upstream.default = Reply(body=body)
    own = agent.read("/database/status")
    for response in (agent.read(), agent.create()):
        assert (response.json(), is_marked(response)) == (body, False)
    assert (own.json(), is_marked(own)) == (body | {"user": "*rfmk***"}, True)


def test_an_access_key_id_is_not_a_secret(make_agent, upstream):
    agent = make_agent(auth=aws_auth(), files=AWS_FILES)
    upstream.script(Reply(body=[AWS_FILES["id"], SECRET]))
    assert agent.read().json() == [AWS_FILES["id"], masked(SECRET)]


@pytest.mark.parametrize(
    "reply",
    [Reply(body=[SECRET]), Reply(headers={"X-Echo": SECRET}), Reply(400, [SECRET])],
    ids=["body", "header", "error"],
)
def test_a_masked_response_is_marked_also_when_it_is_replayed(make_agent, upstream, reply):
    agent, upstream.default = make_agent(), reply
    responses = [agent.read(), agent.create("k"), agent.create("k")]
    assert [is_marked(response) for response in responses] == [True] * 3 and is_replay(responses[2])
    assert all(masked(SECRET) in response.text + response.headers.get("x-echo", "") for response in responses)
    upstream.default = Reply(body=[SECRET[:-1], "****"])
    assert not is_marked(agent.read()) and not is_marked(agent.create())


def test_a_document_that_was_read_with_a_mask_cannot_be_written_back(make_agent, upstream):
    agent, raw = make_agent(), SECRET.encode()
    for value in (SECRET, raw.hex(), *(base64.b64encode(b"x" * n + raw).decode() for n in range(3))):
        upstream.script(Reply(body={"serial": 1, "password": value}))
        state = agent.read().json()
        assert state["password"] != value
        assert result(agent.update(body=state | {"serial": 2})) == INVALID, state
    assert upstream.writes == agent.operations() == []


def test_a_write_with_a_mask_in_any_spelling_or_place_is_rejected(make_agent, upstream):
    agent = make_agent('query = ["q"]\nheaders = ["X-Note"]')
    text, raw = {"Content-Type": "text/plain"}, masked(SECRET).encode()
    bodies = [*(each.encode() for each in spellings(MASK)), base64.encodebytes(b"x" * 55 + raw)]
    responses = {body: agent.create(body=b"a " + body + b" b", headers=text) for body in bodies} | {
        "json": agent.create(body=b'{"a":"\\u002arfmk\\u002A"}', headers=JSON),
        "form": agent.create(body=b"a=%2Arfmk%2A%2A", headers=FORM),
        "path": agent.update(path=f"/tracker/projects/ops/files/{MASK}"),
        "query": agent.update(path=f"{TICKET}?q={quote(MASK)}"),
        "header": agent.create(headers={"X-Note": MASK}),
    }
    assert {case: result(response) for case, response in responses.items()} == dict.fromkeys(
        responses, INVALID
    )
    assert upstream.requests == []
    assert result(agent.create(body={"a": "******** rfmk *RFMK*"})) == 201
    assert result(agent.read(f"{TICKET}?q={MASK}")) == 200


def test_a_chunked_read_that_ends_promptly_is_marked(make_agent, upstream):
    upstream.script(Reply(chunks=[b"." * 50_000, SECRET[:9].encode(), SECRET[9:].encode()]))
    response = make_agent().read()
    assert response.text.lstrip(".") == masked(SECRET) and is_marked(response)


def test_a_read_with_a_length_is_held_back_until_it_ends(make_agent, upstream):
    def slowly():
        yield b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\nfirst " % (6 + len(SECRET))
        time.sleep(1.3)  # Longer than a read without a length is held back.
        yield SECRET.encode()

    upstream.script(Reply(raw=slowly()))
    response = make_agent().read()
    assert response.text == f"first {masked(SECRET)}" and is_marked(response)


def test_a_read_that_never_pauses_is_streamed(make_agent, upstream):
    received, gave_up = threading.Event(), threading.Event()

    def ticks():
        for _ in range(200):
            yield b"tick\n"
            if received.wait(0.05):
                return
        gave_up.set()

    upstream.script(Reply(chunks=ticks()))
    with stream(make_agent()) as response:
        assert next(response.iter_lines()) == "tick" and not gave_up.is_set()
        received.set()


@pytest.mark.parametrize("first", [b"event\n", b"." * 2000 + b"\n"], ids=["paused", "beyond the limit"])
def test_an_unmarked_stream_is_aborted_before_a_secret(make_agent, upstream, first):
    agent, started, received = make_agent(top="limits.response_bytes = 1000"), threading.Event(), bytearray()

    def chunks():
        yield first
        started.wait(60)
        yield from (SECRET[:9].encode(), SECRET[9:].encode(), b"\nlast\n")

    upstream.script(Reply(chunks=chunks()))
    with stream(agent) as response, pytest.raises(httpx.TransportError):
        assert not is_marked(response)
        for chunk in response.iter_raw():
            received += chunk
            if len(received) >= len(first):
                started.set()
    assert received == first
