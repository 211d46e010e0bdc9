"""Compare commands under `ringfence exec` with direct calls, on SeaweedFS and three loopback nodes."""

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from pathlib import Path

from gateway.presets.seaweedfs import HOST, SeaweedFS, aws_program
from harness import Binaries, Cluster
from harness.gateway import Gateway

from .gateway import MIB, BenchmarkError, heading, row

BUCKET = "bench"
FILE_BYTES = 1024
TIMEOUT_S = 900
MAX_ADDED_START_MS = 100
MAX_ADDED_CONFINED_MS = 50
MAX_SYNC_RATIO = 1.5
MAX_DOWNLOAD_RATIO = 2


@dataclass(frozen=True)
class Side:
    """One way to run a command. `prefix` precedes its words."""

    prefix: list[str]
    env: dict[str, str]
    home: Path
    subdirectory: str = "."

    def run(self, *command: object) -> str:
        words = [*self.prefix, *map(str, command)]
        env = {"HOME": str(self.home), "PATH": os.defpath, "AWS_EC2_METADATA_DISABLED": "true", **self.env}
        finished = subprocess.run(
            words,
            cwd=self.home / self.subdirectory,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )
        if finished.returncode != 0:
            raise BenchmarkError(f"{' '.join(words)} exited with {finished.returncode}: {finished.stderr}")
        return finished.stdout

    def time(self, *command: object) -> float:
        start = time.perf_counter()
        self.run(*command)
        return time.perf_counter() - start

    def time_s3(self, *args: str) -> float:
        return self.time(aws_program("aws"), "s3", *args, "--only-show-errors")


@dataclass
class Load:
    """`measure` returns seconds. A round takes the median of `samples` calls on each side."""

    name: str
    measure: Callable[[Side], float]
    samples: int = 1
    direct_s: list[float] = field(default_factory=list)
    exec_s: list[float] = field(default_factory=list)

    @property
    def times(self) -> list[str]:
        return [f"{1000 * statistics.median(each):,.1f} ms" for each in (self.direct_s, self.exec_s)]

    @property
    def added_ms(self) -> float:
        return 1000 * (statistics.median(self.exec_s) - statistics.median(self.direct_s))

    @property
    def ratios(self) -> list[float]:
        return [under_exec / direct for under_exec, direct in zip(self.exec_s, self.direct_s, strict=True)]


def time_to_start(side: Side) -> float:
    launched = time.time()
    return float(side.run("date", "+%s.%N")) - launched


def start_loads(starts: int) -> list[Load]:
    return [
        Load("Launch until `date` runs", time_to_start, starts),
        Load("Launch until `true` has ended", lambda side: side.time("true"), starts),
    ]


def sync_load(server: SeaweedFS, home: Path, files: int) -> Load:
    (home / "small").mkdir()
    for number in range(files):
        (home / "small" / str(number)).write_bytes(os.urandom(FILE_BYTES))
    numbers = itertools.count()

    def sync(side: Side) -> float:
        bucket = f"sync-{next(numbers)}"
        server.client.create_bucket(Bucket=bucket)
        elapsed_s = side.time_s3("sync", "small", f"s3://{bucket}")
        if (stored := len(server.keys(bucket))) != files:
            raise BenchmarkError(f"the sync stored {stored} of {files} files")
        return elapsed_s

    return Load(f"`aws s3 sync` of {files:,} files of {FILE_BYTES:,} bytes", sync)


def download_load(server: SeaweedFS, direct: Side, size_mib: int) -> Load:
    file, url = direct.home / "large", f"s3://{BUCKET}/large"
    with file.open("wb") as content:
        for _ in range(size_mib):
            content.write(os.urandom(MIB))
    server.client.create_bucket(Bucket=BUCKET)
    direct.time_s3("cp", file.name, url)
    file.unlink()

    def download(side: Side) -> float:
        elapsed_s = side.time_s3("cp", url, file.name)
        if (size := file.stat().st_size) != size_mib * MIB:
            raise BenchmarkError(f"the download has {size} of {size_mib * MIB} bytes")
        file.unlink()
        return elapsed_s

    return Load(f"`aws s3 cp` download of {size_mib:,} MiB", download)


def interleave(loads: list[Load], direct: Side, under_exec: Side, rounds: int) -> None:
    """Warm up, then alternate which side goes first, so that drift affects both alike."""
    for load in loads:
        load.measure(direct)
        load.measure(under_exec)
    for number in range(rounds):
        for load in loads:
            sides = [(direct, load.direct_s), (under_exec, load.exec_s)]
            for side, results in reversed(sides) if number % 2 else sides:
                results.append(statistics.median(load.measure(side) for _ in range(load.samples)))


def measure_confinement(under_exec: Side, rounds: int, starts: int) -> list[Load]:
    """Plain `exec` is the baseline. Both sides run in a repository, which confinement has to inspect."""
    under_exec.run("git", "init", "project")
    plain = replace(under_exec, subdirectory="project")
    loads = start_loads(starts)
    interleave(loads, plain, replace(plain, prefix=[*plain.prefix[:-1], "--confine", "--"]), rounds)
    return loads


def report_confinement(loads: list[Load]) -> None:
    heading("Load", "Under `exec`", "With `--confine`", "Added", f"Under {MAX_ADDED_CONFINED_MS} ms")
    for load in loads:
        is_met = load.added_ms < MAX_ADDED_CONFINED_MS
        row(load.name, *load.times, f"{load.added_ms:.1f} ms", "Yes" if is_met else "No")


def report(loads: list[Load]) -> None:
    heading("Load", "Direct", "Under `exec`", "Ratio", "Range of rounds")
    for load in loads:
        ratios = load.ratios
        row(
            load.name,
            *load.times,
            f"{statistics.median(ratios):.2f}",
            f"{min(ratios):.2f} to {max(ratios):.2f}",
        )

    start, _, sync, download = loads
    heading("Measure", "Result", "Goal", "Met")
    figures = f"{start.added_ms:.1f} ms", f"Under {MAX_ADDED_START_MS} ms"
    row("Time added to a command's start", *figures, "Yes" if start.added_ms < MAX_ADDED_START_MS else "No")
    for name, load, limit in (("Sync", sync, MAX_SYNC_RATIO), ("Download", download, MAX_DOWNLOAD_RATIO)):
        ratio = statistics.median(load.ratios)
        row(
            f"{name} under `exec` / direct",
            f"{ratio:.2f}",
            f"At most {limit}",
            "Yes" if ratio <= limit else "No",
        )


def benchmark(rounds: int, starts: int, files: int, download_mib: int, only_confine: bool) -> None:
    binaries = Binaries.from_environment()
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        home = directory / "home"
        home.mkdir()
        server = cleanup.enter_context(closing(SeaweedFS(directory / "seaweedfs"))).wait_ready()
        cluster = cleanup.enter_context(closing(Cluster(directory / "cluster", binaries))).start()
        leader = cluster.leader()
        gateway = Gateway(directory / "gateway", cluster, server.gateway_config(), server.gateway_files)
        cleanup.callback(gateway.kill)
        gateway.start()
        # Both sides use TLS, so the CLI does the same work. Each `exec` creates and ends a run.
        direct = Side([], server.client_env, home)
        env = {"RINGFENCE_GATEWAY_URL": gateway.url, "AWS_ENDPOINT_URL_S3": f"https://{HOST}"}
        env |= cluster.cli_env(cluster.role("orchestrator").token)
        under_exec = Side([str(binaries.ringfence), "exec", "--"], env, home)
        confined, loads = measure_confinement(under_exec, rounds, starts), []
        if not only_confine:
            loads = start_loads(starts)
            loads += [sync_load(server, home, files), download_load(server, direct, download_mib)]
            interleave(loads, direct, under_exec, rounds)
        if cluster.leader() is not leader:
            raise BenchmarkError("the leader changed during the run; retry on an idle machine")
    print(f"`{binaries.ringfence}`, {len(os.sched_getaffinity(0))} cores, medians of {rounds} rounds")
    if loads:
        report(loads)
    report_confinement(confined)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, default, meaning in (
        ("--rounds", 4, "Number of rounds"),
        ("--starts", 25, "Launches of each short command in a round"),
        ("--files", 1000, "Number of files to sync"),
        ("--download-mib", 1024, "Size of the download in MiB"),
    ):
        parser.add_argument(flag, type=int, default=default, help=f"{meaning}. Default: {default}.")
    parser.add_argument("--only-confine", action="store_true", help="Measure only what --confine adds.")
    args = parser.parse_args()
    if min(args.rounds, args.starts, args.files, args.download_mib) <= 0:
        parser.error("--rounds, --starts, --files and --download-mib must be positive")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.rounds, args.starts, args.files, args.download_mib, args.only_confine)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
