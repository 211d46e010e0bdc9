"""Writes that are built on an old copy although their run has a newer read, and the work beside them."""

import asyncio
import json
import subprocess
import sys
from uuid import uuid4

import httpx
import pytest
import requests
import ringfence

from guard.sql.proxies import nginx
from harness import REPOSITORY
from harness.api import HTTP
from harness.process import environment

from .drivers import POSITION
from .shop import Order

HISTORIES = {
    "python": [sys.executable, REPOSITORY / "tests/e2e/jobs/agents/histories.py"],
    "rust": [sys.executable, REPOSITORY / "tests/e2e/jobs/agents/histories.py"],
    "typescript": ["node", REPOSITORY / "sdk/typescript/test/agents/histories.js"],
    "plain typescript": ["node", REPOSITORY / "sdk/typescript/test/agents/histories.js", "--plain"],
}


class Note:
    def __init__(self, stock, id):
        self.id, self.url, self._people = id, f"{stock.url}/notes/{id}", f"{stock.url}/people/{id}"
        self.edit("milk")

    def edit(self, text=" tea"):
        """Append as a person, and return the whole text."""
        return HTTP.post(self._people, json={"text": text}).raise_for_status().json()


@pytest.fixture(scope="module")
def front(stock):
    """A cache in front of the service, and a file store."""
    directives = f"""
        location /files {{ return 200 $arg_text; }}
        location / {{
            proxy_pass {stock.url}; proxy_cache pages; proxy_cache_valid 200 1h;
            add_header X-Cache $upstream_cache_status;
        }}"""
    with nginx(directives, shared="proxy_cache_path cache keys_zone=pages:1m;") as url:
        yield url


@pytest.fixture
def note(stock):
    return Note(stock, uuid4().hex)


@pytest.fixture
def auth(shop, note):
    with shop.client.run("edit") as run, run.lease(f"note/{note.id}") as lease:
        yield ringfence.GuardAuth(lease)


@pytest.fixture(params=["httpx", "requests"])
def bot(request, auth):
    plain = {"verify": False, "trust_env": False, "follow_redirects": True, "timeout": 60}
    with httpx.Client(**plain) if request.param == "httpx" else requests.Session() as client:
        client.auth = auth
        if request.param == "requests":
            client.trust_env = False
        yield client


def save(bot, note, text, **options):
    return bot.put(note.url, json={"text": text}, **options)


@pytest.mark.matrix_except("httpx")
def test_an_old_body_stays_rejected_until_it_has_the_new_etag(bot, note):
    bot.get(note.url)
    note.edit()
    for tries in range(3):
        response, read = save(bot, note, "eggs"), bot.get(note.url)
        assert response.status_code == 412 and ("If-Match" in response.json()["detail"]) == (tries > 0)
    assert save(bot, note, "eggs", headers={"If-Match": read.headers["ETag"]}).status_code == 200


@pytest.mark.matrix_except("httpx")
def test_a_poller_and_a_heartbeat_finish(bot, note):
    bot.get(note.url)
    assert [save(bot, note, "alive").status_code for _ in range(2)] == [200, 200]
    note.edit()
    for status in (412, 200):
        bot.get(note.url)
        assert save(bot, note, "alive").status_code == status


def test_a_redirected_read_counts(bot, note, front):
    assert bot.get(note.url, params={"store": f"{front}/files"}).text == "milk"
    note.edit()
    bot.get(note.url)
    assert save(bot, note, "milk eggs").status_code == 412


def test_a_redirected_write_uses_its_reread_up_and_its_page_is_a_read(bot, note):
    def append():
        return bot.post(f"{note.url}/append", json={"text": " eggs"})

    bot.get(note.url)
    page = append()
    assert save(bot, note, page.text + " jam").status_code == 200

    note.edit()
    assert append().status_code == 412
    bot.get(note.url)
    assert [append().status_code for _ in range(2)] == [200, 412]


def test_a_cache_gives_an_agent_no_copy_of_a_person_and_keeps_none_of_its_own(auth, note, front):
    url = f"{front}/notes/{note.id}"
    HTTP.get(url)
    note.edit()
    assert (HTTP.get(url).headers["X-Cache"], HTTP.get(url).text) == ("HIT", "milk")

    HTTP.get(f"{front}/products", auth=auth)
    assert HTTP.get(url, auth=auth).text == "milk tea"
    note.edit()
    assert HTTP.put(url, json={"text": "milk tea eggs"}, auth=auth).status_code == 412
    text = HTTP.get(url, auth=auth).text + " eggs"
    assert HTTP.put(url, json={"text": text}, auth=auth).status_code == 200
    assert note.edit("") == "milk tea tea eggs" and POSITION not in HTTP.get(url).headers


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_hook_that_raises_hides_no_conflict(auth, note, is_async):
    async def raise_for_status(response):
        response.raise_for_status()

    hook = raise_for_status if is_async else httpx.Response.raise_for_status
    client_class = httpx.AsyncClient if is_async else httpx.Client
    bot = client_class(auth=auth, event_hooks={"response": [hook]}, verify=False, trust_env=False, timeout=60)

    async def result(value):
        return await value if is_async else value

    async def edit():
        await result(bot.get(note.url))
        note.edit()
        with pytest.raises(httpx.HTTPStatusError) as raised:
            await result(save(bot, note, "milk eggs"))
        assert ringfence.resources_to_read(raised.value.response) == [f"note/{note.id}"]
        await result(save(bot, note, (await result(bot.get(note.url))).text + " eggs"))

        with pytest.raises(httpx.HTTPStatusError):
            await result(bot.get(f"{note.url}/missing", auth=None))
        await result(bot.aclose() if is_async else bot.close())

    asyncio.run(edit())
    assert note.edit("") == "milk tea eggs" and bot.event_hooks["response"] == [hook]


@pytest.mark.matrix_except("typescript-False", "python-True")
@pytest.mark.parametrize("reads_again", [False, True])
def test_a_replayed_action_outdates_the_draft_above_it(take, shop, stock, reads_again):
    order = Order(shop, "note/{}")
    note = Note(stock, order.name)
    read = {"method": "GET", "url": note.url, "via": "guard"}

    def step(name, *requests):
        return worker.send(
            "unwrapped", body={"step": name, "effect": {"runs": [list(requests)]}, "options": {}}
        )

    for _ in range(2):
        worker = take(order)
        assert not step("draft", read).text
        step("act", read | {"method": "POST", "url": f"{note.url}/pin", "json": {"text": " pinned"}})
        if reads_again:
            assert not step("reread", read).text
    rejection = step("save", read | {"method": "PUT", "json": {"text": "eggs"}}).text
    assert ("412" in rejection, note.edit("")) == ((False, "eggs") if reads_again else (True, "milk pinned"))


@pytest.mark.matrix_except("python")
def test_a_model_must_read_again_between_its_action_and_its_save(take, shop, stock):
    order = Order(shop, "note/{}")
    note, worker, seen = Note(stock, order.name), take(order), []

    def call(tool, method, path="", **json):
        request = {"method": method, "url": note.url + path, "via": "guard"} | (
            {"json": json} if json else {}
        )
        seen.append(worker.run(worker.command(tool, {"number": len(seen)}, [request], *seen)))
        return seen[-1].text

    call("read", "GET")
    call("save", "POST", "/pin", text=" pinned")
    assert "412" in call("save", "PUT", text="milk eggs")
    call("read", "GET")
    for text in ("milk pinned eggs", "milk pinned eggs jam"):
        call("save", "PUT", text=text)
        assert note.edit("") == text


@pytest.mark.matrix
@pytest.mark.parametrize("language", HISTORIES)
@pytest.mark.parametrize(
    "seeds", [(0, 4), pytest.param((4, 40), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_no_history_loses_an_edit_and_every_task_finishes(shop, stock, front, language, seeds):
    command = [*HISTORIES[language], stock.url, f"{front}/files", *map(str, seeds)]
    if language == "rust":
        command.append(shop.cluster.binaries.example("job-driver"))
    output = subprocess.run(command, env=environment(shop.env), stdout=subprocess.PIPE, check=True).stdout
    counts = json.loads(output)
    print(f"{counts}: {counts['rejected'] / counts['finished']:.2f} rejections per finished write")
    assert (counts["lost"], counts["stuck"]) == (0, 0) and counts["rejected"] > 0
