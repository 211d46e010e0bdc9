"""Denials and concurrent jobs on protected tables, with a real cluster and the same shop in each language."""

import json
import math
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import httpx
import psycopg
import pytest
import ringfence
from psycopg.conninfo import conninfo_to_dict

from approvals.rules.tenant import outcome
from guard.python_sdk.support import temporary_database
from guard.sql.support import migrations, set_rules, value
from harness import Cluster, Process, wait_until
from harness.api import HTTP
from harness.ports import reserve_port

SERVICES = Path(__file__).with_name("shops")
AGENT = {"Authorization": "Bearer bot-token"}
DENIED = (403, "action_not_permitted")
CLAIM = ("resource", "action", "command", "read_positions", "covers", "summary")
JOBS = 8
POSITION = "Ringfence-Read-Position"
# The Rust shop has no route that deletes, so a new price also cascades.
# An update lasts for as long as the test holds the advisory lock 1.
SCHEMA = """
    CREATE TABLE products (id serial PRIMARY KEY, cents integer NOT NULL, UNIQUE (id, cents));
    CREATE TABLE parts (id serial, product_id integer, cents integer,
        FOREIGN KEY (product_id, cents) REFERENCES products (id, cents) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE INDEX ON parts (product_id, id);
    SELECT ringfence.protect('parts', 'product/{product_id}/part/{id}');
    SELECT ringfence.protect('products', 'product/{id}');
    CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        WHILE NOT pg_try_advisory_xact_lock_shared(1) LOOP PERFORM pg_sleep(0.05); END LOOP;
        RETURN NULL;
    END $$;
    CREATE TRIGGER hold AFTER UPDATE ON products FOR EACH ROW EXECUTE FUNCTION hold();"""


@dataclass(frozen=True)
class Shop:
    language: str
    url: str
    db: psycopg.Connection

    def add_product(self):
        return value(
            self.db,
            """WITH product AS (INSERT INTO products (cents) VALUES (1) RETURNING *)
            INSERT INTO parts (product_id, cents) TABLE product RETURNING product_id""",
        )

    def rows(self):
        return [self.db.execute(f"TABLE {table} ORDER BY id").fetchall() for table in ("products", "parts")]

    def read(self, product):
        return HTTP.get(
            f"{self.url}/products/{product}", headers=AGENT | {"Ringfence-Read": "true"}
        ).headers.get("etag")

    def write(self, method, path, lease, headers=()):
        guarded = {"Ringfence-Grant": lease["grant"], "Idempotency-Key": str(uuid.uuid4())}
        body = None if method == "DELETE" else {"cents": 2}
        return HTTP.request(method, self.url + path, headers=AGENT | guarded | dict(headers), json=body)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, binaries):
    """These tests change the policy, so they have their own node."""
    with closing(Cluster(tmp_path_factory.mktemp("shops"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture(scope="module", params=["rust", "python", "typescript"])
def shop(request, cluster, binaries, postgres, tmp_path_factory):
    with ExitStack() as cleanup:
        dsn, port = cleanup.enter_context(temporary_database(postgres)), reserve_port()
        postgres.sql(dsn, migrations() + SCHEMA)
        url = "postgres:///{dbname}?host={host}&user={user}".format(**conninfo_to_dict(dsn))
        command = {
            "rust": [binaries.example("shop"), "serve", url, "--listen", f"127.0.0.1:{port}"],
            "python": [sys.executable, SERVICES / "shop_service.py"],
            "typescript": ["node", SERVICES / "shop_service.mjs"],
        }[request.param]
        env = cluster.cli_env(cluster.role("target").token)
        env |= {"DATABASE_URL": url, "PORT": str(port)}
        process = Process(command, tmp_path_factory.mktemp(request.param) / "shop", env)
        cleanup.callback(process.kill)
        db = cleanup.enter_context(psycopg.connect(dsn, autocommit=True))
        shop = Shop(request.param, f"http://127.0.0.1:{port}", db)
        product = shop.add_product()

        def is_ready():
            assert process.running, process.stderr
            with suppress(httpx.TransportError):
                return shop.read(product)

        wait_until("the shop reports versions", is_ready, 120)
        yield shop


def approved_write(cluster, shop, method, product, requests=1):
    """Send a write, and again with the approval of each request that it makes."""
    run, path = cluster.run(), f"/products/{product}"
    lease = run.acquire("product/**", "optimistic")
    read = HTTP.get(shop.url + path, headers=AGENT | {"Ringfence-Read": "true"})
    headers = {"If-Match": read.headers["etag"], POSITION: read.headers[POSITION]}
    response = shop.write(method, path, lease, headers)

    for _ in range(requests):
        assert outcome(response) == (409, "approval_required")
        claim, key = (
            {name: each for name, each in response.json().items() if name in CLAIM},
            str(uuid.uuid4()),
        )
        operation = run.call("POST", "/v1/operations", claim | {"lease": lease["id"]}, key)
        approval = f"/v1/approvals/{operation['approval']}"
        cluster.role("approver").call(
            "POST", f"{approval}/approve", {"fingerprint": operation["fingerprint"]}
        )
        run.call("POST", f"/v1/operations/{operation['id']}/start", {})
        approved = {"Idempotency-Key": key, "Ringfence-Approval": run.call("GET", approval)["statement"]}
        response = shop.write(method, path, lease, headers | approved)
    return response


def test_an_approved_route_asks_again_for_another_held_resource(cluster, shop):
    set_rules(cluster, {"scope": "product/**", "approval": "per_operation"})
    product, bundle = shop.add_product(), shop.add_product()
    shop.db.execute(f"""
        CREATE FUNCTION follow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            UPDATE products SET cents = NEW.cents WHERE id = {bundle}; RETURN NULL;
        END $$;
        CREATE TRIGGER follow AFTER UPDATE ON products FOR EACH ROW WHEN (NEW.id = {product})
            EXECUTE FUNCTION follow()""")

    assert approved_write(cluster, shop, "PUT", product, requests=2).is_success
    assert value(shop.db, f"SELECT cents FROM products WHERE id = {bundle}") == 2


def test_a_response_and_its_replay_list_the_changed_resources(cluster, shop):
    set_rules(cluster)
    product = shop.add_product()
    part = value(shop.db, f"SELECT id FROM parts WHERE product_id = {product}")
    lease, path = cluster.run().acquire(f"product/{product}/**", "optimistic"), f"/products/{product}"
    read = HTTP.get(shop.url + path, headers=AGENT | {"Ringfence-Read": "true"})
    headers = {"If-Match": read.headers["etag"], POSITION: read.headers[POSITION]}
    headers["Idempotency-Key"] = str(uuid.uuid4())

    for outcome_of_write in ("created", "replayed"):
        response = shop.write("PUT", path, lease, headers)
        assert response.headers["Ringfence-Outcome"] == outcome_of_write
        changed = json.loads(response.headers["Ringfence-Changed"])
        assert changed == [f"product/{product}", f"product/{product}/part/{part}"]


def test_approval_does_not_extend_to_denied_rows(cluster, shop):
    method, action = ("PUT", "edit") if shop.language == "rust" else ("DELETE", "delete")
    approve = {"scope": "product/**", "actions": [action], "approval": "per_operation"}
    set_rules(cluster, {"scope": "product/*/part/*", "actions": [action], "deny": True}, approve)
    product = shop.add_product()
    before = shop.rows()

    response = approved_write(cluster, shop, method, product)
    assert (outcome(response), shop.rows()) == (DENIED, before)
    assert f"product/{product}/part/" in response.json()["detail"]
    assert f"a rule denies the action `{action}`" in response.json()["detail"]

    set_rules(cluster, {"scope": "product/*/manual/*", "deny": True}, approve)
    product = shop.add_product()
    assert approved_write(cluster, shop, method, product).is_success
    assert value(shop.db, f"SELECT count(*) FROM parts WHERE product_id = {product} AND cents = 1") == 0


def test_create_route_inserts_no_denied_row(cluster, shop):
    for action, expected in (("create", DENIED), ("delete", 200)):
        set_rules(cluster, {"scope": "product/*", "actions": [action], "deny": True})
        before, lease = shop.rows(), cluster.run().acquire("products/new", "optimistic")
        assert outcome(shop.write("POST", "/products", lease)) == expected
        assert (shop.rows() == before) == (expected == DENIED)


@pytest.mark.matrix_except("rust")
def test_a_job_gets_a_creation_approved_that_only_its_row_shows(cluster, shop, cleanup):
    set_rules(cluster, {"scope": "product/*", "approval": "per_operation"})
    client = cleanup.enter_context(ringfence.Client(cluster.urls, cluster.role("orchestrator").token))
    job, before = (
        client.assign_job(f"{shop.language}-create", [ringfence.Scope("products/new", "optimistic")]),
        shop.rows(),
    )

    def create():
        with client.take(job) as lease:
            send = partial(HTTP.post, f"{shop.url}/products", headers=AGENT, json={"cents": 2})
            return lease.step("create", lambda: send(auth=ringfence.GuardAuth()).status_code)

    with pytest.raises(ringfence.ApprovalPending) as pending:
        create()
    assert shop.rows() == before

    approver, path = cluster.role("approver"), f"/v1/approvals/{pending.value.problem['approval']}"
    approval = approver.call("GET", path)
    operation = approver.call("GET", f"/v1/operations/{approval['operation_id']}")
    assert operation["summary"]["title"].startswith("Create 1 resource in product")
    approver.call("POST", f"{path}/approve", {"fingerprint": approval["fingerprint"]})
    assert create() == 200 and len(shop.rows()[0]) == len(before[0]) + 1


@pytest.mark.matrix_except("typescript")
def test_a_job_gets_a_header_approved_that_only_the_handler_reads(cluster, shop, cleanup):
    if shop.language == "rust":
        pytest.skip("the extractors of a handler show whether it reads headers")
    set_rules(cluster, {"scope": "product/*", "approval": "per_operation"})
    client = cleanup.enter_context(ringfence.Client(cluster.urls, cluster.role("orchestrator").token))
    approver = cluster.role("approver")

    def approved_commands(product):
        """Run a job to its end, and return the commands for which it has asked."""
        # Other tests leave optimistic leases on all products.
        scope = ringfence.Scope(f"product/{product}/**", "optimistic")
        job = client.assign_job(f"{shop.language}-header-{product}", [scope])
        url, commands = f"{shop.url}/products/{product}", []

        def edit():
            auth, headers = ringfence.GuardAuth(), AGENT | {"X-Factor": "3"}
            HTTP.get(url, headers=AGENT, auth=auth)
            return HTTP.put(url, headers=headers, json={"cents": 2}, auth=auth).raise_for_status().json()

        with client.take(job) as lease:
            for _ in range(3):
                try:
                    lease.step("edit", edit)
                    break
                except ringfence.ApprovalPending as pending:
                    approval = approver.call("GET", path := f"/v1/approvals/{pending.approvals[0]}")
                commands.append(approver.call("GET", f"/v1/operations/{approval['operation_id']}")["command"])
                approver.call("POST", f"{path}/approve", {"fingerprint": approval["fingerprint"]})
        assert value(shop.db, f"SELECT cents FROM products WHERE id = {product}") == 6
        return commands

    with_header = {"body": {"cents": 2}, "headers": {"x-factor": "3"}}
    assert approved_commands(shop.add_product()) == [{"cents": 2}, with_header]
    assert approved_commands(shop.add_product()) == [with_header]


def test_a_failover_is_followed_by_the_time_until_a_renewed_grant_passes(cluster, shop):
    set_rules(cluster)
    in_a_minute = "(extract(epoch FROM now()) + 60) * 1000"
    shop.db.execute(f"UPDATE ringfence.history SET failover_unix_ms = {in_a_minute}")
    try:
        busy = shop.write("POST", "/products", cluster.run().acquire("products/new", "optimistic"))
    finally:
        shop.db.execute("UPDATE ringfence.history SET failover_unix_ms = DEFAULT")

    assert (outcome(busy), busy.json()["field"]) == ((503, "busy"), "grant")
    wait_ms = busy.json()["retry_after_ms"]
    assert 1000 < wait_ms <= 66000 and int(busy.headers["Retry-After"]) == math.ceil(wait_ms / 1000)


@pytest.mark.matrix_except("rust")
def test_a_receipt_ends_an_outdated_approval_and_shows_who_changed_what(cluster, shop, cleanup):
    client = cleanup.enter_context(ringfence.Client(cluster.urls, cluster.role("orchestrator").token))
    product, approver, auditor = shop.add_product(), cluster.role("approver"), cluster.role("auditor")
    url, resource = f"{shop.url}/products/{product}", f"product/{product}"
    part = f"{resource}/part/" + str(value(shop.db, f"SELECT id FROM parts WHERE product_id = {product}"))
    waiting, rival = f"{shop.language}-waiting", f"{shop.language}-rival"
    scopes = [ringfence.Scope(f"{resource}/**", "optimistic")]

    def add(cents, meanwhile=""):
        auth = ringfence.GuardAuth()
        read = HTTP.get(url, headers=AGENT, auth=auth).json()["cents"]
        shop.db.execute(meanwhile)
        return HTTP.put(url, headers=AGENT, json={"cents": read + cents}, auth=auth).status_code

    def add_or_pause(job):
        with client.take(job) as lease:
            try:
                return lease.step("add", lambda: add(100))
            except ringfence.ApprovalPending as error:
                lease.pause(approvals=error.approvals)
                return f"/v1/approvals/{error.approvals[0]}"

    def approve(path):
        approver.call("POST", f"{path}/approve", {"fingerprint": approver.call("GET", path)["fingerprint"]})

    def cli(*args):
        return cluster.cli(*args, token=auditor.token).stdout

    set_rules(cluster, {"scope": resource, "actions": ["edit"], "approval": "per_operation"})
    job = client.assign_job(waiting, scopes)
    outdated = add_or_pause(job)

    with client.take(client.assign_job(rival, scopes)) as lease:
        with pytest.raises(ringfence.ApprovalPending) as pending:
            lease.step("add", lambda: add(10))
        approve(f"/v1/approvals/{pending.value.approvals[0]}")
        assert approver.call("GET", outdated)["state"] == "pending"
        assert lease.step("add", lambda: add(10)) == 200

        by_person = f"SET ringfence.actor = 'ann'; UPDATE products SET cents = 5 WHERE id = {product}"
        with pytest.raises(ringfence.WriteRejected):
            lease.step("stale", lambda: add(10, by_person))

    # The job continues without a decision, reads again, and needs just one approval.
    wait_until("the approval ends", lambda: approver.call("GET", outdated)["state"] == "superseded")
    client.wait_until_ready(job)
    job = client.continue_job(job)
    approve(add_or_pause(job))
    assert add_or_pause(client.continue_job(job)) == 200
    assert value(shop.db, f"SELECT cents FROM products WHERE id = {product}") == 105

    wait_until(
        "the conflict is shown", lambda: '"ann" changed "products.cents"' in cli("run", "changes", rival)
    )
    items = json.loads(cli("run", "changes", rival, "--output=json"))["items"]
    changes = {item["resource"]: item["change"]["columns"] for item in items if item["kind"] == "changed"}
    assert changes == {resource: ["products.cents"], part: ["parts.cents"]}
    assert f"{part}: edited parts.cents (version" in cli("audit", "list", "--resource", part)


@pytest.mark.matrix
def test_eight_jobs_on_one_collection_write_at_once(cluster, shop, cleanup):
    set_rules(cluster)
    # The first write that a database sees from a cluster runs alone.
    assert shop.write("POST", "/products", cluster.run().acquire("products/new", "optimistic")).is_success
    client = cleanup.enter_context(ringfence.Client(cluster.urls, cluster.role("orchestrator").token))
    products, may_write = [shop.add_product() for _ in range(JOBS)], threading.Event()
    last_fence = value(shop.db, "SELECT max(fence) FROM ringfence.fence_holders")
    announced = f"""SELECT count(*) FROM ringfence.marks
        WHERE is_announced AND starts_with(scope, 'ringfence-job/') AND exclusive > {last_fence}"""
    writing = """SELECT count(*) FROM pg_locks JOIN pg_database ON pg_database.oid = database
        WHERE datname = current_database() AND relation = 'products'::regclass
            AND mode = 'RowExclusiveLock'"""

    def reprice(product):
        url, auth = f"{shop.url}/products/{product}", ringfence.GuardAuth()
        HTTP.get(url, headers=AGENT, auth=auth)
        return HTTP.put(url, headers=AGENT, json={"cents": 2}, auth=auth).status_code

    def work(product):
        collection = ringfence.Scope("product/**", "optimistic")
        with client.take(client.assign_job(f"{shop.language}-{product}", [collection])) as job:
            may_write.wait(60)
            return job.step("reprice", reprice, product)

    with ThreadPoolExecutor(JOBS) as pool, shop.db.transaction():
        shop.db.execute("SELECT pg_advisory_xact_lock(1)")
        jobs = [pool.submit(work, product) for product in products]
        wait_until("the guard knows all leases", lambda: value(shop.db, announced) == JOBS)
        may_write.set()
        wait_until(
            "all jobs write", lambda: value(shop.db, writing) == JOBS or any(job.done() for job in jobs)
        )
    assert [job.result() for job in jobs] == [200] * JOBS
