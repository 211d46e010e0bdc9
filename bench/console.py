"""Measure how page loads scale with leases, and what open consoles and a dead webhook receiver cost."""

import argparse
import asyncio
import http.client
import itertools
import json
import os
import random
import signal
import statistics
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from bench.capacity import HOUR_MS, progress
from bench.gateway import BenchmarkError, Client, heading, row
from bench.gateway_site import CLIENTS
from playwright.sync_api import Browser, Page, Request

from approvals.console.browser import DESKTOP, launch, sign_in_code
from approvals.console_sessions.support import enqueue
from approvals.rules.tenant import GATED, Run, Tenant
from approvals.webhooks.receiver import Receiver
from approvals.webhooks.support import count
from harness import Binaries, Cluster, ConsoleClient, Process, wait_until
from harness.console import CSRF_HEADER

BASE_LEASES = 1000
MAX_LEASES = 600_000
SERVICES = 10
ITEMS = 10
PENDING_MESSAGES = 100
RECORD_S = 10
ROLES = ("approver", "auditor", "admin")

# Each page's path, and a text that only its data contains.
PAGES = {
    "Inbox": ("/ui", "release/prod-eu"),
    "Unknown outcomes": ("/ui/unknown", "charges/0"),
    "Leases": ("/ui/leases", "service-9"),
    "Leases, one service": ("/ui/leases?prefix=service-0/", "host-10"),
    "Leases, search": ("/ui/leases?q=host-990", "service-0/host-990"),
    "Resource timeline": ("/ui/resources/service-0/host-0", "worker"),
    "Runs": ("/ui/runs", "agent"),
    "Activity": ("/ui/activity", "agent"),
    "Cluster": ("/ui/cluster", "127.0.0.1"),
}
WATCH_FOR_DATA = """window.shown = new Promise((resolve) => new MutationObserver(() => {
    const content = document.querySelector("#content");
    if (content?.textContent.includes(%s) && !content.querySelector(".loading")) resolve(performance.now());
}).observe(document, {childList: true, characterData: true, subtree: true}))"""
TIME_SHOWN = "Promise.race([shown, new Promise((resolve) => setTimeout(resolve, 30000, null))])"

# The API requests of one open page: seconds since the recording began, and path.
Recording = list[tuple[float, str]]


async def hold_leases(tenant: Tenant, leases: int) -> None:
    port = urlsplit(tenant.cluster.leader().url).port
    runs = [Run(tenant, name=f"worker-{number}") for number in range(CLIENTS)]

    async def hold(first: int, run: Run) -> None:
        client = Client(first, run.api.token, *await asyncio.open_connection("127.0.0.1", port))
        with closing(client.writer):
            for number in range(first, leases, CLIENTS):
                write_set = [{"scope": f"service-{number % SERVICES}/host-{number}", "mode": "exclusive"}]
                body = json.dumps({"write_set": write_set, "ttl_ms": HOUR_MS})
                await client.request("POST", "/v1/leases", 201, body)

    await asyncio.gather(*itertools.starmap(hold, enumerate(runs)))


def populate(cleanup: ExitStack, cluster: Cluster, leases: int, approvals: int = ITEMS) -> Tenant:
    """Create a tenant with held leases, waiters, pending approvals and unknown outcomes."""
    progress(f"acquiring {leases:,} leases")
    tenant = Tenant(cluster)
    tenant.set_rules({**GATED, "approve_within_ms": HOUR_MS})
    asyncio.run(hold_leases(tenant, leases))
    agent = Run(tenant, name="agent").acquire(ttl_ms=HOUR_MS)
    for number in range(ITEMS):
        enqueue(cleanup, tenant, f"service-{number % SERVICES}/host-{number}")
        agent.lose_outcome(f"charges/{number}")
    for number in range(approvals):
        agent.claim(command={"artifact": f"1.0.{number}"})
    return tenant


class Viewer:
    """A signed-in browser context."""

    def __init__(self, browser: Browser, tenant: Tenant) -> None:
        self.context = browser.new_context(base_url=tenant.cluster.followers()[0].url, viewport=DESKTOP)
        with closing(self.context.new_page()) as page:
            page.goto(f"/ui/sign-in#code={sign_in_code(tenant, *ROLES)}")
            page.locator("#content").wait_for()

    def open(self, name: str) -> tuple[Page, float]:
        """Open a page in a new tab. Return it and the milliseconds until its data was shown."""
        path, text = PAGES[name]
        page = self.context.new_page()
        page.add_init_script(WATCH_FOR_DATA % json.dumps(text))
        page.goto(path)
        if (shown_ms := page.evaluate(TIME_SHOWN)) is None:
            raise BenchmarkError(f"{path} does not show {text!r}:\n{page.inner_text('body')[:2000]}")
        return page, shown_ms

    def load_ms(self, name: str) -> float:
        page, shown_ms = self.open(name)
        page.close()
        return shown_ms


def compare_page_loads(few: Viewer, many: Viewer, leases: int, loads: int) -> None:
    progress("loading pages")
    heading("Page load, p50", f"{BASE_LEASES:,} leases", f"{leases:,} leases", "Ratio")
    for name in PAGES:
        pairs = [(few.load_ms(name), many.load_ms(name)) for _ in range(loads)]
        base_ms, full_ms = (statistics.median(times) for times in zip(*pairs, strict=True))
        ratio = full_ms / base_ms
        row(name, f"{base_ms:.0f} ms", f"{full_ms:.0f} ms", f"{ratio:.2f}")
        sys.stdout.flush()


@dataclass(frozen=True)
class Cycles:
    """Acquire and release cycles from wrk, in the tenant that the consoles show."""

    tenant: Tenant
    seconds: int

    @contextmanager
    def running(self, seconds: int) -> Iterator[Process]:
        cluster, script = self.tenant.cluster, Path(__file__).with_suffix(".lua")
        command = ["wrk", "-t1", f"-c{CLIENTS}", f"-d{seconds}s", "--timeout", "30s", "-s", script]
        env = {"RINGFENCE_TOKEN": Run(self.tenant, name="agent-cycles").api.token}
        wrk = Process(
            [*command, cluster.leader().url, "--", uuid.uuid4().hex[:8]], cluster.directory / "wrk", env
        )
        try:
            yield wrk
        finally:
            wrk.kill()

    def rate(self) -> float:
        with self.running(self.seconds) as wrk:
            if wrk.wait(self.seconds + 60):
                raise BenchmarkError(f"wrk failed: {wrk.stderr}")
        result = json.loads(wrk.stdout.splitlines()[-1])
        if result["failure"] or result["lost"]:
            raise BenchmarkError(f"a cycle failed: {result}")
        return float(result["cycles"] / result["duration_us"] * 1e6)


def record(viewer: Viewer, cycles: Cycles) -> list[Recording]:
    """Record the polling of each open page. The cluster is under load, because pages react to changes."""
    progress("recording the requests of open pages")
    pages = [viewer.open(name)[0] for name in PAGES]
    recordings: list[Recording] = [[] for _ in pages]

    def listener(recording: Recording) -> Callable[[Request], None]:
        def append(request: Request) -> None:
            if "/ui/api/" in request.url and (offset_s := time.monotonic() - start) < RECORD_S:
                recording.append((offset_s, request.url[request.url.index("/ui/api/") :]))

        return append

    with cycles.running(2 * RECORD_S):
        start = time.monotonic()
        for page, recording in zip(pages, recordings, strict=True):
            page.on("request", listener(recording))
        pages[0].wait_for_timeout(RECORD_S * 1000)
    for name, recording in zip(PAGES, recordings, strict=True):
        # Every page has a heartbeat each second, unless the browser throttles it.
        if len(recording) < RECORD_S / 2:
            raise BenchmarkError(f"{name} made only {len(recording)} requests in {RECORD_S} s")
    return recordings


class Consoles:
    """Sessions that repeat the recordings on all nodes. Browsers would take the nodes' CPU."""

    def __init__(self, tenant: Tenant, recordings: list[Recording], sessions: int) -> None:
        self.clients = []
        for number, url in zip(range(sessions), itertools.cycle(tenant.cluster.urls)):
            person = {"tenant": tenant.name, "name": f"viewer-{number}", "roles": ROLES}
            code = tenant.cluster.operator.call("POST", "/v1/sessions", {"person": person, "link": True})[
                "secret"
            ]
            self.clients.append((ConsoleClient(url).sign_in(code), recordings[number % len(recordings)]))
        self.requests = 0
        self.elapsed_s = 0.0

    @staticmethod
    def replay(client: ConsoleClient, recording: Recording, stop: threading.Event) -> int:
        """Send the requests on schedule from a random point of the recording, and return their number."""
        phase_s, start, sent = random.uniform(0, RECORD_S), time.monotonic(), 0
        schedule = sorted(((offset_s + phase_s) % RECORD_S, path) for offset_s, path in recording)
        with closing(http.client.HTTPConnection(urlsplit(client.url).netloc, timeout=30)) as connection:
            for offset_s, path in itertools.cycle(schedule):
                if stop.wait(start + sent // len(schedule) * RECORD_S + offset_s - time.monotonic()):
                    break
                connection.request("GET", path, headers={**CSRF_HEADER, "Cookie": client.cookie})
                response = connection.getresponse()
                body = response.read()
                if response.status != 200:
                    raise BenchmarkError(f"GET {path} returned {response.status}: {body!r}")
                sent += 1
        return sent

    def during(self, measure: Callable[[], float]) -> float:
        stop, start = threading.Event(), time.monotonic()
        with ThreadPoolExecutor(len(self.clients)) as pool:
            replays = [
                pool.submit(self.replay, client, recording, stop) for client, recording in self.clients
            ]
            try:
                result = measure()
            finally:
                stop.set()
            self.elapsed_s += time.monotonic() - start
        self.requests += sum(replay.result() for replay in replays)
        return result


def compare_rates(name: str, baseline: Callable[[], float], loaded: Callable[[], float], rounds: int) -> None:
    """Alternate the order within each round, so that a drift affects both sides equally."""
    progress(f"measuring cycles: {name}")
    baseline(), loaded()
    without: list[float] = []
    with_load: list[float] = []
    for number in range(rounds):
        for measure, rates in [(baseline, without), (loaded, with_load)][:: -1 if number % 2 else 1]:
            rates.append(measure())
    base_rate, loaded_rate = statistics.mean(without), statistics.mean(with_load)
    loss = 1 - loaded_rate / base_rate
    error = statistics.stdev(a - b for a, b in zip(without, with_load, strict=True)) / rounds**0.5 / base_rate
    row(name, f"{base_rate:,.0f}/s", f"{loaded_rate:,.0f}/s", f"{loss:.1%}", f"{error:.1%}")
    sys.stdout.flush()


def benchmark(leases: int, sessions: int, loads: int, rounds: int, seconds: int) -> None:
    binaries = Binaries.from_environment()
    print(f"`{binaries.ringfence}`, {len(os.sched_getaffinity(0))} cores, 3-node clusters, {CLIENTS} clients")
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))

        def start(name: str, **config: Any) -> Cluster:
            return cleanup.enter_context(closing(Cluster(directory / name, binaries, config=config))).start()

        many = populate(cleanup, start("many"), leases)
        few = populate(cleanup, start("few"), BASE_LEASES)
        cycles = Cycles(many, seconds)
        with launch() as browser:
            viewer = Viewer(browser, many)
            compare_page_loads(Viewer(browser, few), viewer, leases, loads)
            few.cluster.close()
            consoles = Consoles(many, record(viewer, cycles), sessions)
        heading("Acquire and release cycles", "Without", "With", "Loss", "Standard error")
        compare_rates(f"{sessions} open consoles", cycles.rate, partial(consoles.during, cycles.rate), rounds)
        many.cluster.close()

        webhooks = [Receiver("dead", directory).config()]
        plain, hooked = (
            populate(cleanup, cluster, BASE_LEASES, PENDING_MESSAGES - ITEMS)
            for cluster in (start("plain"), start("hooked", webhooks=webhooks))
        )
        wait_until("the messages are pending", lambda: count(hooked.cluster, "pending") == PENDING_MESSAGES)
        name = f"A dead webhook receiver, {PENDING_MESSAGES} pending messages"
        compare_rates(name, Cycles(plain, seconds).rate, Cycles(hooked, seconds).rate, rounds)
        print(
            f"\nThe consoles made {consoles.requests / consoles.elapsed_s:.1f} requests per second in total."
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leases", type=int, default=100_000, help="Held leases. Default: 100000.")
    parser.add_argument("--consoles", type=int, default=20, help="Open consoles. Default: 20.")
    parser.add_argument("--loads", type=int, default=7, help="Loads of each page per cluster. Default: 7.")
    parser.add_argument("--rounds", type=int, default=16, help="Pairs of throughput runs. Default: 16.")
    parser.add_argument("--seconds", type=int, default=2, help="Length of a throughput run. Default: 2.")
    args = parser.parse_args()
    if not BASE_LEASES <= args.leases <= MAX_LEASES:
        parser.error(f"--leases must be {BASE_LEASES} to {MAX_LEASES}")
    if args.rounds < 2 or min(args.consoles, args.loads, args.seconds) < 1:
        parser.error("--rounds must be at least 2, and --consoles, --loads and --seconds at least 1")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.leases, args.consoles, args.loads, args.rounds, args.seconds)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
