"""Runs seeded histories of parallel tasks with the Python or the Rust client, and prints their counts.

Each edit adds its own word to a note, so a word that is missing at the end is a lost edit. One task runs at a
time, and yields before each request and before each response. sdk/typescript/test/agents/histories.js has the
same tasks.
"""

import asyncio
import json
import random
import subprocess
import sys
from collections import Counter
from uuid import uuid4

import httpx
import ringfence

MAX_TRIES = 40
PEOPLE = httpx.Client(trust_env=False, timeout=60)


class RustTransport(httpx.AsyncBaseTransport):
    """Lets the Rust agent send each request, with one handle for each task."""

    def __init__(self, driver: str, scope: str) -> None:
        self.agent = subprocess.Popen(
            [driver, "lease", scope], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        task = asyncio.current_task()
        assert task and self.agent.stdout
        command = {
            "task": task.get_name(),
            "method": request.method,
            "url": str(request.url),
            "json": json.loads(await request.aread() or "null"),
            "if_match": request.headers.get("If-Match"),
            "with_content": True,
        }
        print(json.dumps(command), file=self.agent.stdin, flush=True)
        reply = json.loads(self.agent.stdout.readline())
        return httpx.Response(reply["status"], headers=reply.get("headers"), text=reply["body"])

    async def aclose(self) -> None:
        self.agent.communicate()
        assert self.agent.returncode == 0


class History(httpx.AsyncBaseTransport):
    def __init__(self, seed: int, url: str, store: str, counts: Counter[str]) -> None:
        self.random, self.counts, self.id = random.Random(seed), counts, uuid4().hex
        self.note, self.people, self.store = f"{url}/notes/{self.id}", f"{url}/people/{self.id}", store
        self.words: list[str] = []
        self.turns: list[asyncio.Event] = []
        self.has_yielded = asyncio.Event()
        self.network: httpx.AsyncBaseTransport = httpx.AsyncHTTPTransport(verify=False)

    async def turn(self) -> None:
        self.turns.append(turn := asyncio.Event())
        self.has_yielded.set()
        await turn.wait()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        await self.turn()
        response = await self.network.handle_async_request(request)
        await response.aread()
        await self.turn()
        return response

    def append_as_a_person(self, text: str) -> str:
        return str(PEOPLE.post(self.people, json={"text": text}).raise_for_status().json())

    async def get(self, **query: str) -> httpx.Response:
        return (await self.http.get(self.note, params=query, follow_redirects=True)).raise_for_status()

    async def read(self, **query: str) -> str:
        return (await self.get(**query)).text

    async def send(self, method: str, text: str, path: str = "", etag: str = "") -> httpx.Response:
        headers = {"If-Match": etag} if etag else {}
        response = await self.http.request(method, self.note + path, json={"text": text}, headers=headers)
        assert response.status_code in (200, 303, 412, 428), response.text
        self.counts["rejected"] += response.is_error
        return response

    async def write(self, method: str, text: str, path: str = "") -> bool:
        return not (await self.send(method, text, path)).is_error

    async def finish(self, word: str, is_saved: bool) -> None:
        """After a rejection, read again and recompute. If that gives the old body, do as the 412 says."""
        needs_etag = False
        for _ in range(0 if is_saved else MAX_TRIES):
            read = await self.get()
            response = await self.send("PUT", read.text + word, etag=read.headers["ETag"] * needs_etag)
            is_saved, needs_etag = not response.is_error, "If-Match" in response.text
            if is_saved:
                break
        self.counts["finished" if is_saved else "stuck"] += 1
        self.words += [word] if is_saved else []

    async def person(self, word: str) -> None:
        for _ in range(self.random.randint(0, 12)):
            await self.turn()
        self.append_as_a_person(word)
        self.words.append(word)

    async def editor(self, word: str) -> None:
        text = await self.read()
        await self.finish(word, await self.write("PUT", text + word))

    async def downloader(self, word: str) -> None:
        text = await self.read(store=self.store)
        await self.finish(word, await self.write("PUT", text + word))

    async def poller(self, word: str) -> None:
        await self.read()
        await self.editor(word)

    async def blind_retrier(self, word: str) -> None:
        text = await self.read() + word
        for _ in range(3):
            if is_saved := await self.write("PUT", text):
                break
            await self.read()
        await self.finish(word, is_saved)

    async def saver_after_action(self, word: str) -> None:
        text, action = await self.read(), word.replace(".", "a.")
        if await self.write("POST", action, "/append"):
            await self.finish(action, is_saved=True)
        await self.finish(word, await self.write("PUT", text + word))

    async def double_saver(self, word: str) -> None:
        text, second = await self.read() + word, word.replace(".", "b.")
        is_saved = await self.write("PUT", text)
        await self.finish(word, is_saved)
        if is_saved:
            await self.finish(second, await self.write("PUT", text + second))

    async def run(self, auth: ringfence.GuardAuth | None) -> None:
        self.http = httpx.AsyncClient(auth=auth, transport=self, trust_env=False, timeout=60)
        self.append_as_a_person(".")
        kinds = [self.editor, self.downloader, self.poller, self.blind_retrier]
        kinds += [self.saver_after_action, self.double_saver]
        actors = [self.person, self.person, *self.random.choices(kinds, k=self.random.randint(1, 3))]

        async def act(number: int) -> None:
            try:
                await self.turn()
                await actors[number](f"w{number}.")
            finally:
                self.has_yielded.set()

        tasks = [asyncio.create_task(act(number)) for number in range(len(actors))]
        await asyncio.sleep(0)
        while self.turns:
            self.has_yielded.clear()
            self.turns.pop(self.random.randrange(len(self.turns))).set()
            await self.has_yielded.wait()
        await asyncio.gather(*tasks)
        await self.network.aclose()

        text = self.append_as_a_person("")
        self.counts["lost"] += sum(word not in text for word in self.words)


def main(url: str, store: str, first: str, end: str, rust_driver: str = "") -> None:
    counts = Counter(finished=0, rejected=0, lost=0, stuck=0)
    with ringfence.Client() as client:
        for seed in range(int(first), int(end)):
            history = History(seed, url, store, counts)
            if rust_driver:
                history.network = RustTransport(rust_driver, f"note/{history.id}")
                asyncio.run(history.run(auth=None))
                continue
            with client.run("edit") as run, run.lease(f"note/{history.id}") as lease:
                asyncio.run(history.run(ringfence.GuardAuth(lease)))
    print(json.dumps(counts))


if __name__ == "__main__":
    main(*sys.argv[1:])
