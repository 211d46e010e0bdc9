"""`retry_on_conflict` under a lease, with each HTTP library, and the conflicts of programs without it."""

import asyncio
import contextvars
from contextlib import suppress
from uuid import uuid4

import httpx
import pytest
import requests
import ringfence
from ringfence import AlreadyWritten, InvalidRequest, LeaseLost, OutcomeUnknown, WriteRejected
from ringfence._job import conflicts
from ringfence._request import backoff, grants, lost_responses

from harness import reserve_port
from harness.api import HTTP
from harness.gateway import DROP, Reply
from harness.selection import first_in_ci
from leases.python_client.senders import LOST, NO_CERTIFICATES, SENDERS

from .marks import each_library
from .test_conflicts import BUSY, each_service


@pytest.fixture
def kind():
    return "protected"


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(backoff, "_MAX_S", 0.01)
    monkeypatch.setattr(lost_responses, "_MIN_PAUSE_S", 0)


class Note:
    def __init__(self, shop, lease, name):
        self.shop, self.name, self.url = shop, name, f"{shop.front.url}/notes/{name}"
        self.auth, self.request = shop.auth(lease), HTTP.request
        self.edits, self.invocations = [], 0

    def read(self):
        return self.request("GET", self.url, auth=self.auth).json()["text"]

    def write(self, text, method="PUT", **options):
        return self.request(method, self.url, json={"text": text}, **{"auth": self.auth} | options)

    def edit(self, text):
        self.shop.insert_note(self.name, text)

    def append(self, read=None):
        self.invocations += 1
        text = (read or self.read)()
        if self.edits:
            self.edit(self.edits.pop(0))
        return self.write(text + "+run")

    @property
    def text(self):
        return self.shop.note_of(self.name)[0]["text"]

    @property
    def keys(self):
        return [each.headers["Idempotency-Key"].strip('"') for each in self.shop.front.writes]


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def lease(client, name):
    with client.run() as run:
        yield run.lease(f"order/{name}").acquire()


@pytest.fixture
def new_note(shop, lease, name):
    return Note(shop, lease, name)


@pytest.fixture
def note(new_note):
    new_note.edit("first")
    return new_note


@pytest.mark.matrix_except("httpx-protected")
@each_service
@each_library
def test_each_library_resolves_a_conflict_and_resends_a_lost_write(lease, note, shop, library):
    def truncate(request):
        reply = shop.forward(request)
        return Reply(reply.status, headers=reply.headers, chunks=[b"n"], truncated=True)

    note.request, note.edits = SENDERS[library], ["second"]
    shop.script_writes(shop.forward, shop.lose_response, BUSY, truncate)
    assert lease.retry_on_conflict(note.append).status_code in (200, 201)
    assert (note.text, note.invocations) == ("second+run", 2)
    assert len(note.keys) == 5 and len(set(note.keys[1:])) == 1


@pytest.mark.matrix
@pytest.mark.parametrize("library", [httpx.Client, requests.Session])
def test_other_requests_of_the_client_are_not_resent(lease, note, shop, library):
    with library() as http:
        note.request = http.request
        lease.retry_on_conflict(note.append)
        shop.script_writes(DROP)
        with pytest.raises((httpx.TransportError, requests.ConnectionError)):
            note.write("outside")


@pytest.mark.matrix_except("httpx")
@each_library
def test_write_that_never_left_is_the_function_s_to_handle(lease, note, library):
    note.request, note.url = SENDERS[library], f"http://127.0.0.1:{reserve_port()}/notes/1"
    with pytest.raises(LOST, check=lambda error: type(error).__name__.startswith("Connect")):
        lease.retry_on_conflict(note.write, "run")


def test_unknown_write_leaves_with_its_key_even_if_the_function_ignores_it(lease, note, shop):
    def append():
        with suppress(OutcomeUnknown):
            note.append()

    shop.script_writes(*[DROP] * 9)
    with pytest.raises(OutcomeUnknown) as error:
        lease.retry_on_conflict(append)
    assert note.keys == [error.value.key] * 9
    assert note.invocations == 1


@each_service
def test_later_calls_keep_the_key_of_a_copy_that_may_still_arrive(lease, note, shop):
    note.edits = ["second"]
    shop.script_writes(DROP)
    lease.retry_on_conflict(note.append)
    assert (note.text, len(note.keys), len(set(note.keys))) == ("second+run", 3, 1)


def test_lost_creation_names_its_resource_and_can_be_edited(lease, new_note, shop):
    shop.script_writes(shop.lose_response)
    with pytest.raises(AlreadyWritten) as error:
        lease.retry_on_conflict(new_note.write, "private", "POST")
    assert error.value.created == [f"order/{new_note.name}"]
    assert new_note.write("edited").status_code == 200


@pytest.mark.matrix
def test_run_edits_the_row_of_a_creation_that_it_has_retried_itself(new_note, shop):
    shop.script_writes(shop.lose_response)
    with pytest.raises(httpx.TransportError):
        new_note.write("new", "POST")
    assert [new_note.write("new", "POST").status_code, new_note.write("edited").status_code] == [201, 200]


@pytest.mark.matrix
def test_last_rejection_is_raised_with_its_changes(lease, note, monkeypatch):
    monkeypatch.setattr(conflicts, "MAX_INVOCATIONS", 2)
    note.edits = ["second", "third"]
    with pytest.raises(WriteRejected, match=r'2 times.* changed "notes\.text"') as error:
        lease.retry_on_conflict(lambda: note.append().raise_for_status())
    assert error.value.status == 412 and isinstance(error.value.__cause__, httpx.HTTPStatusError)


@pytest.mark.matrix
def test_busy_write_does_not_count_as_lost(lease, note, shop, pool):
    def append():
        # After another task's write, an equal copy of a lost one would be refused as ambiguous.
        if note.invocations:
            pool.submit(note.write, "first", "PATCH", params={"by": "other"}).result().raise_for_status()
        return note.append()

    shop.script_writes(BUSY)
    assert lease.retry_on_conflict(append).status_code == 200 and note.text == "first+run"


def test_loss_of_the_lease_ends_the_calls(lease, note, shop):
    def append():
        note.append()
        lease.release()

    note.edits = ["second"]
    with pytest.raises(LeaseLost):
        lease.retry_on_conflict(append)
    assert note.invocations == 1


@pytest.mark.matrix
def test_search_by_post_resolves_a_conflict_only_in_the_function(lease, note, shop):
    def search():
        url, auth = f"{shop.front.url}/search", ringfence.GuardAuth(lease, read=True)
        return HTTP.post(url, json={"text": note.name}, auth=auth).json()[note.name]

    note.edits = ["second"]
    first, second = note.append(search), note.append(search)
    assert (first.status_code, second.status_code) == (412, 412)
    assert "lease.retry_on_conflict" not in first.text and "lease.retry_on_conflict" in second.text

    note.edits = ["third"]
    assert lease.retry_on_conflict(note.append, search).status_code == 200 and note.text == "third+run"


def test_resource_that_the_function_has_read_directly_is_checked(lease, note, shop):
    other = Note(shop, lease, uuid4().hex)
    other.edit("open")

    def copy():
        text = other.read()
        if text == "open":
            other.edit("closed")
        note.write(text)

    lease.retry_on_conflict(copy)
    assert note.text == "closed"


def test_parallel_calls_of_one_run_lose_nothing(shop, tenant, name):
    url = f"{shop.front.url}/notes/{name}"

    async def append(http, mark):
        text = (await http.get(url)).json()["text"]
        await http.put(url, json={"text": text + mark})

    async def work():
        async with (
            ringfence.AsyncClient(tenant.cluster.urls, tenant.orchestrator.token, timeout=60) as client,
            client.run() as run,
            run.lease(f"order/{name}") as lease,
            httpx.AsyncClient(auth=shop.auth(lease), verify=NO_CERTIFICATES, timeout=60) as http,
        ):
            await asyncio.gather(*(lease.retry_on_conflict(append, http, mark) for mark in "abc"))

    shop.insert_note(name, "")
    asyncio.run(work())
    assert sorted(shop.note_of(name)[0]["text"]) == ["a", "b", "c"]


def test_older_copy_of_the_caller_cannot_undo_the_function_s_write(lease, note):
    copy = note.read()
    lease.retry_on_conflict(note.append)
    assert note.write(copy).status_code == 412


def test_function_makes_one_write_but_can_follow_a_rejected_one(lease, note, shop):
    def write_three_times():
        note.read()
        assert [note.write(text).status_code for text in (None, "second")] == [400, 200]
        note.write("third")

    with pytest.raises(InvalidRequest, match="give each write a call of its own"):
        lease.retry_on_conflict(write_three_times)
    assert note.text == "second"


def test_function_cannot_have_two_writes_in_progress(lease, note, shop, pool):
    def write_two():
        first = pool.submit(contextvars.copy_context().run, note.write, "second")
        shop.front.wait_for(1)
        with pytest.raises(InvalidRequest, match="give each write a call of its own"):
            note.write("third")
        gate.set()
        return first.result().status_code

    gate = shop.front.hold(200)
    assert lease.retry_on_conflict(write_two) == 200 and len(note.keys) == 1


@pytest.mark.matrix
@each_service
@each_library
@pytest.mark.parametrize("is_resumed", [False, True])
def test_job_records_one_write_with_each_library(client, shop, name, library, is_resumed):
    assignment = client.assign_job(name, f"order/{name}")
    with client.take(assignment) as job:
        note = Note(shop, job, name)
        note.edit("first")
        note.request, note.edits = SENDERS[library], ["second"]
        shop.script_writes(DROP, shop.forward, shop.lose_response)

        def save():
            job.retry_on_conflict(note.append)

        if is_resumed:
            job.resume()
            save()
        else:
            job.step("save", save)
    assert note.text == "second+run"
    assert [each["outcome"] for each in client.get_job(assignment)["history"]].count("done") == 1


def test_step_cannot_be_inside_the_function(client, name):
    job = client.take(client.assign_job(name, f"order/{name}"))
    with job, pytest.raises(InvalidRequest, match="inside the step instead"):
        job.retry_on_conflict(job.step, "save", pytest.fail)


def test_effects_that_another_call_would_repeat_are_refused(client, lease, note):
    once = lease.once(f"order/{note.name}", "write", slot="one")
    with client.run() as run, run.lease(f"order/{uuid4().hex}") as other:
        for function in (
            lambda: lease.retry_on_conflict(note.append),
            lambda: note.write("other", auth=ringfence.GuardAuth(other)),
            once(lambda: note.append()),
            lease.headers,
        ):
            with pytest.raises(InvalidRequest, match="retry_on_conflict"):
                lease.retry_on_conflict(function)

    with pytest.raises(InvalidRequest, match="inside a run-once function"):
        once(lambda: lease.retry_on_conflict(note.append))()
    assert not note.shop.front.writes


def test_write_is_refused_if_it_cannot_name_all_direct_reads(lease, note):
    def respond(request):
        position = f"{request.url.path[1:]}={'0' * 19}1.{'0' * 13}"
        return httpx.Response(200, headers={"Ringfence-Read-Position": position} if is_read(request) else {})

    def is_read(request):
        return request.method == "GET"

    def work(count):
        for number in range(count):
            http.get(f"/note/{number}")
        return http.put("/note/0").status_code

    with httpx.Client(
        transport=httpx.MockTransport(respond), auth=note.auth, base_url="http://a.test"
    ) as http:
        assert lease.retry_on_conflict(work, 64) == 200
        with pytest.raises(InvalidRequest, match="read them with a list"):
            lease.retry_on_conflict(work, 65)


def test_thread_with_the_context_belongs_to_the_function_until_that_ends(lease, note, pool):
    def append():
        contexts.append(contextvars.copy_context())
        return pool.submit(contexts[-1].run, note.append).result()

    contexts, note.edits = [], ["second"]
    assert lease.retry_on_conflict(append).status_code == 200
    with pytest.raises(InvalidRequest, match="has ended"):
        contexts[-1].run(note.write, "late")
    assert note.text == "second+run"


def test_write_of_a_thread_without_the_context_is_refused_or_has_the_run_s_position(lease, note, pool):
    def append(make_auth):
        return pool.submit(note.write, note.read() + "+run", auth=make_auth()).exception()

    note.read()
    note.edit("second")
    with pytest.raises(InvalidRequest, match="copy_context"):
        lease.retry_on_conflict(append, lambda: ringfence.GuardAuth(lease))
    lease.retry_on_conflict(append, lambda: note.auth)
    assert note.text == "second" and len(note.keys) == 1


def test_read_of_a_thread_without_the_context_cannot_hide_an_edit(lease, note, pool):
    def append():
        text = pool.submit(note.read).result()
        if text == "first":
            note.edit("second")
        note.read()
        note.write(text + "+run")

    lease.retry_on_conflict(append)
    assert note.text == "second+run"


@pytest.mark.parametrize("method", first_in_ci("PATCH", "PUT"))
def test_rejected_body_passes_after_a_read_unless_it_erases_the_other_edit(note, shop, method):
    def save_twice(text, edit):
        note.read()
        edit()
        assert note.write(text, method).status_code == 412
        note.read()
        return note.write(text, method)

    assert save_twice("closed", lambda: shop.recolor(note.name)).status_code == 200
    rejected = save_twice("open", lambda: note.edit("person"))
    assert rejected.json()["same_body"] and "retry_on_conflict" in rejected.text and note.text == "person"


@pytest.mark.matrix
def test_write_waits_as_long_as_a_restarted_guard_asks_before_it_renews(note, shop, monkeypatch):
    async def pause(lease, delay_s, blocking):
        pauses.append((delay_s, lease.hold.grant))

    pauses = []
    monkeypatch.setattr(grants, "pause", pause)
    problem = {"error": "busy", "field": "grant"}
    shop.script_writes(
        *(Reply(503, problem | {"retry_after_ms": it}, BUSY.headers) for it in (60_000, 4_200))
    )
    assert note.append().status_code == 200

    sent = [each.headers["Ringfence-Grant"] for each in shop.front.writes]
    assert pauses == [(10, sent[0]), (4.2, sent[1])] and sent[2] != sent[1]
