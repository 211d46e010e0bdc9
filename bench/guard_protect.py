"""Compare the writes of people, agents and bulk SQL with and without `ringfence.protect`."""

import argparse
import itertools
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack, closing

import psycopg

from guard.protected_tables.support import SCHEMA_0_1_5, admit, request, version
from guard.sql.support import migrations, value
from harness import Postgres

from .sdk_guard import TABLES, Cost, cpu_ms, mean, print_row, report

ROWS = 100
TURNS_PER_ROUND = 24
WRITES_PER_TURN = 32
PROTECT = "SELECT ringfence.protect('items', 'item/{id}')"
INDEPENDENT = "SELECT ringfence.protect('items', 'item/{{id}}', independent => '{{{column}}}')"
UPDATE = "UPDATE items SET version = version + 1 WHERE id = %s"
RECORDS_SIZE = "SELECT pg_total_relation_size('ringfence.changes')"

UNPROTECTED = migrations("000*") + migrations("001[01]*")
NO_TABLE = migrations()
PROTECTED = migrations() + PROTECT
BEFORE_POSITIONS = migrations("00[01]*") + PROTECT
WITH_POSITIONS = {
    "No independent column": PROTECTED,
    "Beside an independent column": migrations() + INDEPENDENT.format(column="title"),
    "Of an independent column": migrations() + INDEPENDENT.format(column="version"),
}


class Table:
    """A table in its own database, with the guard's schema and the protection that `setup` installs."""

    def __init__(self, postgres: Postgres, setup: str, rows: int = ROWS) -> None:
        self.is_protected, self.ids = (
            setup not in (UNPROTECTED, NO_TABLE),
            itertools.cycle(range(1, rows + 1)),
        )
        self.database = psycopg.connect(postgres.create_database(), autocommit=True)
        self.database.execute(TABLES.format(rows=rows))
        self.database.execute(setup)
        self.version = version(self.database, "item/1") if self.is_protected else 1

    def write_as_person(self) -> None:
        with self.database.transaction():
            self.write_in_autocommit()

    def write_in_autocommit(self) -> None:
        self.database.execute(UPDATE, [next(self.ids)])

    def write_as_agent(self) -> None:
        with self.database.transaction():
            admitted = admit(self.database, request(self.version, "item/1", compare=self.is_protected))
            self.database.execute(UPDATE, [1])
            admitted.finish()
        self.version += 1

    def turn(self, write: Callable[["Table"], None]) -> Cost:
        backend, latencies_ms = [self.database.info.backend_pid], []
        backend_ms, own_s = cpu_ms(backend), time.process_time()
        for _ in range(WRITES_PER_TURN):
            started = time.perf_counter()
            write(self)
            latencies_ms.append((time.perf_counter() - started) * 1000)
        used = (time.process_time() - own_s) * 1000, cpu_ms(backend) - backend_ms
        return Cost(statistics.median(latencies_ms), *(each / WRITES_PER_TURN for each in used))


def compare_sql(
    postgres: Postgres, write: Callable[[Table], None], rounds: int, *setups: str
) -> list[list[Cost]]:
    """Return each round's cost with each setup. The tables take turns, and an extra round warms up."""
    tables = [Table(postgres, each) for each in setups]
    costs: dict[Table, list[Cost]] = {table: [] for table in tables}
    orders = itertools.cycle(itertools.permutations(tables))
    with ExitStack() as connections:
        for table in tables:
            connections.enter_context(table.database)
        for _ in range(rounds + 1):
            order = [*itertools.chain(*itertools.islice(orders, TURNS_PER_ROUND))]
            turns = [(table, table.turn(write)) for table in order]
            for table, means in costs.items():
                means.append(mean([cost for each, cost in turns if each is table]))
    return [means[1:] for means in costs.values()]


def report_positions(postgres: Postgres, rounds: int) -> None:
    """Compare a person's update before and after the migration that added read positions."""
    print("| Update | Per write | Migration 19 | Current | Ratio (range of rounds) |")
    print("| --- | --- | --- | --- | --- |")
    before, *after = compare_sql(
        postgres, Table.write_as_person, rounds, BEFORE_POSITIONS, *WITH_POSITIONS.values()
    )
    for name, costs in zip(WITH_POSITIONS, after, strict=True):
        report(name, before, costs)


def update_many(table: Table, condition: str) -> float:
    """Return PostgreSQL's CPU time per row in microseconds. The vacuum afterwards stands for autovacuum."""
    database, backend = table.database, [table.database.info.backend_pid]
    before_ms = cpu_ms(backend)
    rows = database.execute(f"UPDATE items SET version = version + 1 WHERE {condition}").rowcount
    used_ms = cpu_ms(backend) - before_ms
    database.execute("VACUUM items, ringfence.changes" if table.is_protected else "VACUUM items")
    return used_ms * 1000 / rows


def report_bulk(postgres: Postgres, rows: int, rounds: int) -> None:
    """Commit one update after another, so that the later ones compact the records of the earlier ones."""
    sizes = []
    for name, (table_rows, condition) in {
        "all rows": (rows, "true"),
        "half of the rows": (2 * rows, f"id <= {rows}"),
    }.items():
        plain, protected = (Table(postgres, each, table_rows) for each in (UNPROTECTED, PROTECTED))
        times, megabytes = [], []
        with plain.database, protected.database:
            for _ in range(2 * rounds):
                times.append([update_many(table, condition) for table in (plain, protected)])
                megabytes.append(value(protected.database, RECORDS_SIZE) / 1e6)

        for turns, chosen in {"first": times[:1], "later": times[rounds:]}.items():
            baseline, costs = zip(*chosen, strict=True)
            print_row(
                f"Bulk update of {name}, {turns}", "CPU time of PostgreSQL per row", baseline, costs, "µs"
            )
        sizes.append(f"{name}: {megabytes[rounds - 1]:.1f} and {megabytes[-1]:.1f} MB")
    print(f"\nChange records after {rounds} and {2 * rounds} updates of {'; of '.join(sizes)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9, help="Rounds per comparison. Default: 9.")
    parser.add_argument("--rows", type=int, default=100_000, help="Rows per bulk update. Default: 100000.")
    parser.add_argument("--people", action="store_true", help="Measure only a person's transaction.")
    parser.add_argument("--positions", action="store_true", help="Compare only that with migration 19.")
    parser.add_argument("--bulk", action="store_true", help="Measure only the bulk updates.")
    arguments = parser.parse_args()
    rounds = arguments.rounds
    with closing(Postgres(fsync=True)) as postgres:
        if arguments.positions:
            return report_positions(postgres, rounds)

        print("| Writer | Per write | Unprotected | Protected | Ratio (range of rounds) |")
        print("| --- | --- | --- | --- | --- |")
        if arguments.bulk:
            return report_bulk(postgres, arguments.rows, rounds)

        setups = UNPROTECTED, PROTECTED
        plain, current, released = compare_sql(
            postgres, Table.write_as_person, rounds, *setups, SCHEMA_0_1_5 + PROTECT
        )
        report("Person", plain, current)
        report("Person, schema of 0.1.5", plain, released)
        if arguments.people:
            return
        report("Person, autocommit", *compare_sql(postgres, Table.write_in_autocommit, rounds, *setups))
        report("Agent, SQL alone", *compare_sql(postgres, Table.write_as_agent, rounds, NO_TABLE, PROTECTED))
        report_bulk(postgres, arguments.rows, rounds)


if __name__ == "__main__":
    main()
