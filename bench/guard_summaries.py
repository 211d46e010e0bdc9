"""Compare the database's CPU time for a cascade by a person, in a dry run, and in the approved write."""

import argparse
import statistics
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import psycopg

from guard.protected_tables.inventory import DELETE, HELD, Inventory, approved
from guard.protected_tables.shop import position
from guard.protected_tables.support import OK, write
from guard.sql.support import Json, migrations
from harness import Postgres

PORTS = """
    DELETE FROM ports;
    INSERT INTO ports (device, name) SELECT 1, 'eth' || n FROM generate_series(1, {rows}) AS n;
    INSERT INTO ports (device) SELECT 2 FROM generate_series(1, {rows})"""


def cpu_ms_of(database: psycopg.Connection, run: Callable[[], object]) -> float:
    """Measure a write, and roll it back."""
    statistics_file = Path(f"/proc/{database.info.backend_pid}/schedstat")
    database.execute("VACUUM")
    with database.transaction(force_rollback=True):
        before_ns = int(statistics_file.read_text().split()[0])
        run()
        return (int(statistics_file.read_text().split()[0]) - before_ns) / 1e6


def measure(database: psycopg.Connection, rows: int, rounds: int) -> list[list[float]]:
    """Return the three costs of each round. A rule holds every row, and the route checks read positions."""
    database.execute(migrations())
    inventory = Inventory(database)
    database.execute(PORTS.format(rows=rows) + "; ANALYZE")
    attempt = inventory.attempt("device/**", "port/**", check_positions=True, positions=position(database))
    attempt["grant"]["judges_rows"] = True

    def as_agent(attempt: Json, outcome: str) -> Json:
        result = write(database, attempt, DELETE)
        assert result["outcome"] == outcome, result
        return result

    with_approval = approved(attempt, as_agent(attempt, HELD), read_positions=attempt["positions"])
    runs: list[Callable[[], object]] = [
        lambda: database.execute(DELETE),
        lambda: as_agent(attempt, HELD),
        lambda: as_agent(with_approval, OK),
    ]
    return [[cpu_ms_of(database, run) for run in runs] for _ in range(rounds + 1)][1:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs="+", default=[1_000, 10_000, 100_000])
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()

    print("| Rows | A person | Dry run | Approved write |\n| --- | --- | --- | --- |")
    with closing(Postgres()) as postgres:
        for rows in arguments.rows:
            with psycopg.connect(postgres.create_database(), autocommit=True) as database:
                rounds = measure(database, rows, arguments.rounds)
            cells = [
                f"{rows:,}",
                f"{1000 * statistics.median(costs[0] for costs in rounds) / rows:.0f} µs per row",
            ]
            for run in (1, 2):
                ratios = [costs[run] / costs[0] for costs in rounds]
                cells.append(f"{statistics.median(ratios):.1f}x ({min(ratios):.1f}-{max(ratios):.1f})")
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
