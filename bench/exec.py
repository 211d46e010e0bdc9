"""Compare commands under `ringfence exec` with direct calls, on SeaweedFS and three loopback nodes."""

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from pathlib import Path

from gateway.presets.seaweedfs import HOST, SeaweedFS, aws_program
from harness import Binaries, Cluster
from harness.gateway import Gateway

from .gateway import MIB, BenchmarkError, heading, median_and_range, row

BUCKET = "bench"
PROJECT = "project"
FILE_BYTES = 1024
TIMEOUT_S = 900


@dataclass(frozen=True, eq=False)
class Side:
    """One way to run a command. `prefix` precedes its words."""

    prefix: list[str]
    env: dict[str, str]
    home: Path
    gateway: Gateway | None = None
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

    def gateway_cpu_s(self) -> float:
        if self.gateway is None:
            return 0
        fields = Path(f"/proc/{self.gateway.process.pid}/stat").read_text().rpartition(")")[2].split()
        user_ticks, system_ticks = map(int, fields[11:13])
        return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


@dataclass
class Load:
    """`measure` returns seconds. A round takes the median of `samples` calls on each side."""

    name: str
    measure: Callable[[Side], float]
    samples: int = 1
    elapsed_s: dict[Side, list[float]] = field(default_factory=lambda: defaultdict(list))
    gateway_cpu_s: dict[Side, list[float]] = field(default_factory=lambda: defaultdict(list))

    def run_round(self, side: Side) -> None:
        cpu_start_s = side.gateway_cpu_s()
        self.elapsed_s[side].append(statistics.median(self.measure(side) for _ in range(self.samples)))
        self.gateway_cpu_s[side].append((side.gateway_cpu_s() - cpu_start_s) / self.samples)

    def times(self, base: Side, side: Side) -> list[str]:
        """Format both medians and their difference."""
        base_s, side_s = (statistics.median(self.elapsed_s[each]) for each in (base, side))
        return [f"{1000 * each:,.1f} ms" for each in (base_s, side_s, side_s - base_s)]

    def ratios(self, base: Side, side: Side) -> list[float]:
        return [own / other for own, other in zip(self.elapsed_s[side], self.elapsed_s[base], strict=True)]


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


def interleave(loads: list[Load], sides: list[Side], rounds: int) -> None:
    """Warm up, then alternate the order of the sides, so that drift affects them alike."""
    for load, side in itertools.product(loads, sides):
        load.measure(side)
    for number in range(rounds):
        for load, side in itertools.product(loads, reversed(sides) if number % 2 else sides):
            load.run_round(side)


class Build:
    """A program with its own cluster and gateway. Each `exec` creates and ends a run."""

    def __init__(self, program: Path, server: SeaweedFS, home: Path, cleanup: ExitStack) -> None:
        self.program = program
        directory = Path(tempfile.mkdtemp(dir=home.parent))
        (directory / "ringfence").symlink_to(program)
        self.cluster = cleanup.enter_context(closing(Cluster(directory / "cluster", Binaries(directory))))
        self.leader = self.cluster.start().leader()
        gateway = Gateway(directory / "gateway", self.cluster, server.gateway_config(), server.gateway_files)
        cleanup.callback(gateway.kill)
        gateway.start()
        env = {"RINGFENCE_GATEWAY_URL": gateway.url, "AWS_ENDPOINT_URL_S3": f"https://{HOST}"}
        # Both sides start from the same CAs, because the CLI parses all of them for each connection.
        env["AWS_CA_BUNDLE"] = str(server.ca_file)
        env |= self.cluster.cli_env(self.cluster.role("orchestrator").token)
        # `scripts/setup` installs bubblewrap outside the default directories.
        env["PATH"] = os.pathsep.join([os.defpath, os.environ["PATH"]])
        self.under_exec = Side([str(program), "exec", "--"], env, home, gateway)
        self.unconfined = replace(self.under_exec, subdirectory=PROJECT)
        self.confined = replace(self.unconfined, prefix=[str(program), "exec", "--confine", "--"])


def measure_confinement(direct: Side, builds: list[Build], rounds: int, starts: int) -> list[Load]:
    """Plain `exec` is the baseline. Both sides run in a repository, which confinement has to inspect."""
    direct.run("git", "init", PROJECT)
    loads = start_loads(starts)
    interleave(loads, [side for build in builds for side in (build.unconfined, build.confined)], rounds)
    return loads


def report_confinement(loads: list[Load], build: Build) -> None:
    heading("Load", "Under `exec`", "With `--confine`", "Added")
    for load in loads:
        row(load.name, *load.times(build.unconfined, build.confined))


def report(loads: list[Load], direct: Side, under_exec: Side) -> None:
    heading("Load", "Direct", "Under `exec`", "Added", "Ratio (range of rounds)", "Gateway CPU seconds")
    for load in loads:
        ratios, cpu_s = load.ratios(direct, under_exec), load.gateway_cpu_s[under_exec]
        row(load.name, *load.times(direct, under_exec), median_and_range(ratios), median_and_range(cpu_s))


def select_loads(server: SeaweedFS, direct: Side, args: argparse.Namespace) -> list[Load]:
    if args.only_confine:
        return []
    download = download_load(server, direct, args.download_mib)
    if args.only_download:
        return [download]
    return [*start_loads(args.starts), sync_load(server, direct.home, args.files), download]


def benchmark(programs: list[Path], args: argparse.Namespace) -> None:
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        home = directory / "home"
        home.mkdir()
        server = cleanup.enter_context(closing(SeaweedFS(directory / "seaweedfs"))).wait_ready()
        builds = [Build(program, server, home, cleanup) for program in programs]
        # All sides use TLS, so the CLI does the same work.
        direct = Side([], server.client_env, home)
        confined = [] if args.only_download else measure_confinement(direct, builds, args.rounds, args.starts)
        loads = select_loads(server, direct, args)
        # The direct side runs between two builds, so that both have the same neighbours.
        first, *others = (build.under_exec for build in builds)
        interleave(loads, [first, direct, *others], args.rounds)
        if any(build.cluster.leader() is not build.leader for build in builds):
            raise BenchmarkError("the leader changed during the run; retry on an idle machine")
    print(f"{len(os.sched_getaffinity(0))} cores, medians of {args.rounds} rounds")
    for build in builds:
        print(f"\n`{build.program}`")
        if loads:
            report(loads, direct, build.under_exec)
        if confined:
            report_confinement(confined, build)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, default, meaning in (
        ("--rounds", 4, "Number of rounds"),
        ("--starts", 25, "Launches of each short command in a round"),
        ("--files", 1000, "Number of files to sync"),
        ("--download-mib", 1024, "Size of the download in MiB"),
    ):
        parser.add_argument(flag, type=int, default=default, help=f"{meaning}. Default: {default}.")
    parser.add_argument("--against", type=Path, metavar="PROGRAM", help="Another build to measure as well.")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--only-download", action="store_true", help="Measure only the download.")
    only.add_argument("--only-confine", action="store_true", help="Measure only what --confine adds.")
    args = parser.parse_args()
    if min(args.rounds, args.starts, args.files, args.download_mib) <= 0:
        parser.error("--rounds, --starts, --files and --download-mib must be positive")
    if args.against and not args.against.is_file():
        parser.error(f"--against {args.against} is not a file; pass the path of a ringfence program")
    programs = [Binaries.from_environment().ringfence, *([args.against.absolute()] if args.against else [])]
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(programs, args)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
