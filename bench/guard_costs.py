"""Compare PostgreSQL's work for an agent's write with that on the previous release's schema.

The write updates one row, and has a read position and a receipt. Each side gets the statements that its
TypeScript guard sends. `instructions` needs valgrind, and repeats within 1% on a busy machine.
"""

import argparse
import itertools
import json
import statistics
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

import psycopg

from guard.sql.support import migrations
from harness import Postgres

from .callgrind import CountedPostgres

Json = dict[str, Any]
Step = tuple[Any, ...]

SCHEMAS = {"Previous": migrations("00[01]*") + migrations("002[0-5]*"), "Current": migrations()}
TABLE = """CREATE TABLE products (id integer PRIMARY KEY, cents integer NOT NULL);
    INSERT INTO products SELECT id, 0 FROM generate_series(1, 10000) AS id; ANALYZE products;"""
PROTECT = "SELECT ringfence.protect('products', 'shop/products/{id}');"
CUSTOMERS = """CREATE TABLE customers (id integer PRIMARY KEY);
    INSERT INTO customers SELECT generate_series(1, 10000); ANALYZE customers;
    SELECT ringfence.protect('customers', 'shop/customers/{id}');"""
BEGIN = ("BEGIN ISOLATION LEVEL READ COMMITTED",)
UPDATE = "UPDATE products SET cents = cents + 1 WHERE id = $1 RETURNING cents"
HEADERS = json.dumps([["content-type", "application/json"], ["ringfence-resource", "shop/products/1"]])
RECEIPT = json.dumps({f"claim_{number}": uuid.uuid4().hex[:20] for number in range(14)})
RULES = [{"s": "billing/**", "apr": True}, {"s": "shop/products/**", "a": ["delete"], "apr": True}]
OPTIONS = {"route": "PUT /products/:id", "account": "bot", "leeway_ms": 5000, "retention_ms": 86400000}
BEGIN_WRITE = """SELECT verdict::text, handle, current_setting('role') FROM ringfence.begin_write(
    claims => $1, key => $2, fingerprint => $3, resource => $4, action => $5, positions => $6,
    route => $7, account => $8, is_protected => true, check_statements => true, check_positions => 'rows')"""
RESET_ROLE = """SELECT set_config('ringfence_handler.role', current_setting('role'), true),
    set_config('role', 'none', true)"""
FINISH_WRITE = """SELECT ringfence.finish_write(
    handle => $1, status => 200, headers => $2, body => $3, fields => '[]', receipt => $4)::text"""
OTHER_TABLE = "CREATE TABLE other_{0} (id integer PRIMARY KEY);"
GROWTH = {
    "tables that are not protected": (500, OTHER_TABLE),
    "protected tables": (50, OTHER_TABLE + "SELECT ringfence.protect('other_{0}', 'shop/{0}/{{id}}');"),
}
fences, row_ids = itertools.count(1), itertools.count(1)


def lease(scopes: dict[str, str], **claims: Any) -> Json:
    fence, now = next(fences), int(time.time())
    identity = {"iss": "cls_1", "inc": "inc_1", "tenant": "default", "principal": "orchestrator:bot"}
    entries = [{"s": scope, "m": mode} for scope, mode in scopes.items()]
    held = {"sub": f"run_{fence}", "lease": f"lse_{fence}_", "fence": fence, "scopes": entries}
    # After a restart, the guard accepts only a grant that is some seconds newer.
    return identity | held | {"iat": now + 600, "exp": now + 3600} | claims


class Service:
    """One connection, which writes to one row."""

    def __init__(
        self, dsn: str, schema: str, scope: str | None = None, reads: int = 0, shared: int = 0, **claims: Any
    ) -> None:
        self.database = psycopg.connect(
            dsn, autocommit=True, prepare_threshold=None, cursor_factory=psycopg.RawCursor
        )
        self.is_current, self.row_id = schema == "Current", next(row_ids)
        self.resource = f"shop/products/{self.row_id}"
        self.further_reads = [f"shop/customers/{number + 1}" for number in range(reads)]
        scopes = {f"shop/customers/{number + 1}": "s" for number in range(shared)}
        self.new_lease = partial(lease, scopes | ({scope: "o"} if scope else {self.resource: "x"}), **claims)
        self.claims = self.new_lease()

    def cpu_ms(self) -> float:
        return time.clock_gettime(~self.database.info.backend_pid << 3 | 2) * 1000

    def trip(self, *steps: Step) -> list[Any]:
        """Send statements in one round trip, and return the first row that one of them has."""
        with self.database.pipeline():
            cursors = [self.database.execute(sql, values or None) for sql, *values in steps]
        return next((list(cursor.fetchone() or []) for cursor in cursors if cursor.description), [])

    def read(self, reader: "Service", is_direct: bool = True) -> str:
        """Return the header of an SDK after a read through another connection."""
        [direct] = reader.trip(("SELECT ringfence.direct_read($1)", self.resource))
        seen = direct.rpartition("=")[2]
        items = [seen, *[direct] * is_direct]
        if self.further_reads:
            items += [*(f"{resource}={seen}" for resource in self.further_reads), "reads=checked"]
        return ",".join([*items, f"writer={uuid.uuid4().hex}"])

    def write(self, positions: str) -> None:
        request = {"key": str(uuid.uuid4()), "fingerprint": "sha256:" + "0" * 64, "resource": self.resource}
        request |= {"action": "edit", "positions": positions}
        (self._write_current if self.is_current else self._write_previous)(request)

    def _write_current(self, request: Json) -> None:
        values = json.dumps(self.claims), *request.values(), OPTIONS["route"], OPTIONS["account"]
        verdict, handle, _ = self.trip(BEGIN, (BEGIN_WRITE, *values), ("SAVEPOINT ringfence_write",))
        assert json.loads(verdict)["verdict"] == "permitted", verdict
        self.trip((UPDATE, self.row_id), (RESET_ROLE,), ("SELECT ringfence.checkpoint()",))
        self.trip((FINISH_WRITE, handle, HEADERS, b"{}", RECEIPT), ("COMMIT",))

    def _write_previous(self, request: Json) -> None:
        checks = dict.fromkeys(("compare", "check_tables", "check_statements", "check_positions"), True)
        attempt = json.dumps({"grant": self.claims} | request | OPTIONS | checks)
        self.trip(BEGIN)
        enter = "SELECT ringfence.enter($1, $2, NULL)::text, current_setting('role')"
        verdict, _ = self.trip((enter, attempt, self.resource), ("SAVEPOINT ringfence_write",))
        assert json.loads(verdict)["verdict"] == "permitted", verdict
        self.trip(("SAVEPOINT ringfence_statement",))
        self.trip((UPDATE, self.row_id))
        self.trip(
            ("SELECT set_config('ringfence.handler_role', current_setting('role'), true)",),
            ("SET LOCAL ROLE NONE",),
            ("SELECT ringfence.check_so_far()",),
            ("SELECT set_config('role', current_setting('ringfence.handler_role'), true)",),
        )
        conclude = "SELECT ringfence.conclude($1, 200, $2, $3, NULL, '[]', true)::text"
        self.trip(("SET LOCAL ROLE NONE",), (conclude, attempt, HEADERS, b"{}"))
        queue = (
            "INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body) VALUES ('c', 't', 'r', '', $1)"
        )
        self.trip((queue, RECEIPT * 2), ("COMMIT",))


def databases(postgres: Postgres, schemas: list[str]) -> Iterator[tuple[str, str]]:
    for schema in schemas:
        dsn = postgres.create_database()
        postgres.sql(dsn, f"BEGIN; {TABLE} {SCHEMAS[schema]} {PROTECT} {CUSTOMERS} COMMIT")
        yield schema, dsn


def median_cost(
    service: Service, reader: Service, meter: Callable[[], float], writes: int, shape: str = ""
) -> float:
    """Each write follows its own read, which is not counted. The median leaves out a compaction."""
    costs = []
    for _ in range(writes):
        positions = service.read(reader, is_direct=shape != "After a listing")
        if shape == "A lease's first write":
            service.claims = service.new_lease()
        before = meter()
        service.write(positions)
        costs.append(meter() - before)
    return statistics.median(costs)


def print_row(title: str, costs: dict[str, float], unit: str) -> None:
    ratio = f" {costs['Current'] / costs['Previous']:.2f} |" if len(costs) > 1 else ""
    print(f"| {title} | {' | '.join(f'{cost:.2f} {unit}' for cost in costs.values())} |{ratio}", flush=True)


def count_instructions(schemas: list[str], shapes: int) -> None:
    variants: dict[str, Json] = {
        "After a direct read": {},
        "With a checked read of another resource": {"reads": 1},
        "With 8 such reads": {"reads": 8},
        "With 63 such reads": {"reads": 63},
        "With a shared scope": {"shared": 1},
        "After a listing": {},
        "A lease's first write": {},
        "An optimistic lease on a subtree": {"scope": "shop/**"},
        "Rules that do not apply": {"judges_rows": True, "rules": RULES},
    }
    with closing(CountedPostgres()) as postgres:
        dsns = dict(databases(postgres, schemas))
        postgres.start_counting()
        for dsn in dsns.values():
            postgres.sql(dsn, "SELECT ringfence.notice_failover()")
        readers = {schema: Service(dsn, schema) for schema, dsn in dsns.items()}
        for title, options in list(variants.items())[:shapes]:
            costs = {}
            for schema, dsn in dsns.items():
                # The previous release has no checked reads.
                if "reads" in options and schema == "Previous":
                    continue
                service = Service(dsn, schema, **options)
                meter = partial(postgres.instructions, service.database)
                median_cost(service, readers[schema], meter, 6, title)
                costs[schema] = median_cost(service, readers[schema], meter, 5, title) / 1e6
            print_row(title + " |" * (len(schemas) - len(costs)), costs, "M")


def interleaved(measure: Callable[[str], float], schemas: list[str], rounds: int) -> dict[str, float]:
    results = [{schema: measure(schema) for schema in schemas} for _ in range(rounds + 1)]
    return {schema: statistics.median(each[schema] for each in results[1:]) for schema in schemas}


def measure_cpu(schemas: list[str], rounds: int) -> None:
    with closing(Postgres()) as postgres:
        dsns = dict(databases(postgres, schemas))
        readers = {schema: Service(dsn, schema) for schema, dsn in dsns.items()}
        pools = {schema: [Service(dsn, schema) for _ in range(16)] for schema, dsn in dsns.items()}

        def first_write(schema: str) -> float:
            service, known = Service(dsns[schema], schema), pools[schema][0]
            service.row_id, service.resource, service.claims = known.row_id, known.resource, known.claims
            with service.database:
                return median_cost(service, readers[schema], service.cpu_ms, 1)

        def one_connection(schema: str) -> float:
            return median_cost(pools[schema][0], readers[schema], pools[schema][0].cpu_ms, 32)

        def all_connections(schema: str) -> float:
            pool, used_ms = pools[schema], 0.0
            for _ in range(8):
                positions = [service.read(readers[schema]) for service in pool]
                used_ms -= sum(service.cpu_ms() for service in pool)
                with ThreadPoolExecutor(len(pool)) as threads:
                    list(threads.map(Service.write, pool, positions))
                used_ms += sum(service.cpu_ms() for service in pool)
            return used_ms / 8 / len(pool)

        print_row("One connection", interleaved(one_connection, schemas, rounds), "ms")
        print_row("16 connections", interleaved(all_connections, schemas, rounds), "ms")
        print_row("A connection's first write", interleaved(first_write, schemas, rounds), "ms")


def measure_growth(schemas: list[str], rounds: int) -> None:
    for title, (size, statement) in GROWTH.items():
        with closing(Postgres()) as postgres:
            services = {}
            for count in (size, 10 * size):
                for schema, dsn in databases(postgres, schemas):
                    postgres.sql(dsn, "".join(f"{statement.format(number)}\n" for number in range(count)))
                    services[f"{schema} {count}"] = Service(dsn, schema), Service(dsn, schema)

            def measure(name: str, services: dict[str, tuple[Service, Service]] = services) -> float:
                return median_cost(*services[name], services[name][0].cpu_ms, 32)

            costs = interleaved(measure, list(services), rounds)
            for count in (size, 10 * size):
                print_row(
                    f"{count:,} {title}", {schema: costs[f"{schema} {count}"] for schema in schemas}, "ms"
                )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measure", choices=["instructions", "cpu", "growth"])
    parser.add_argument("--rounds", type=int, default=5, help="the rounds of CPU time. Default: 5")
    parser.add_argument(
        "--shapes", type=int, default=9, help="how many kinds of write to count. Default: all 9"
    )
    parser.add_argument("--only-current", action="store_true", help="leave out the previous release")
    options = parser.parse_args()
    schemas = list(SCHEMAS)[options.only_current :]

    print(f"| Write | {' | '.join(schemas)} |{' Ratio |' * (len(schemas) > 1)}")
    if options.measure == "instructions":
        count_instructions(schemas, options.shapes)
    else:
        (measure_cpu if options.measure == "cpu" else measure_growth)(schemas, options.rounds)


if __name__ == "__main__":
    main()
