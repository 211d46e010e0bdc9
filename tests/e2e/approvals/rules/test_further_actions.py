"""A job's write with further actions or covered scopes is approved once, in each language."""

import json
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial
from random import Random

import httpx
import jwt
import psycopg
import pytest
import ringfence
from ringfence.guard import migrate

from guard.python_sdk.support import temporary_database
from guard.sql.support import value
from harness import REPOSITORY, wait_until
from harness.api import HTTP
from harness.gateway import Gateway
from harness.process import environment

from .guards import SERVICES, sdk_guards
from .tenant import Run, Tenant

TIMEOUT_S = 120
POLICIES = 25
SCHEMA = """
    CREATE TABLE accounts (id text PRIMARY KEY, cents integer DEFAULT 0);
    CREATE TABLE devices (id text PRIMARY KEY);
    CREATE TABLE ports (id text PRIMARY KEY, device text REFERENCES devices ON DELETE CASCADE);
    SELECT ringfence.protect('accounts', 'account/{id}'), ringfence.protect('ports', 'port/{id}'),
        ringfence.protect('devices', 'device/{id}')"""
RULES = [
    {"scope": "account/**", "actions": ["large_transfer"], "approval": "per_operation"},
    {"scope": "account/vip", "approval": "per_operation"},
    {"scope": "account/frozen", "deny": True},
    {"scope": "account/audited", "actions": ["edit"], "approval": "per_operation"},
    {"scope": "device/**", "when": ["delete"], "approval": "per_operation"},
    {"scope": "device/**", "actions": ["retire"], "approval": "per_operation"},
    {"scope": "port/uplink", "deny": True},
    {"scope": "port/*", "when": ["delete"], "approval": "per_operation"},
]
DEVICES = [ringfence.Scope(scope, mode="optimistic") for scope in ("device/**", "port/**")]


class Bank:
    def __init__(self, language, tenant, url, db):
        self.language, self.tenant, self.url, self.db = language, tenant, url, db
        self.approved = []

    def balances(self):
        return dict(self.db.execute("SELECT id, cents FROM accounts WHERE cents <> 0").fetchall())

    def ports(self):
        return [id for (id,) in self.db.execute("SELECT id FROM ports ORDER BY id")]

    def approving(self, work):
        """Return the result of `work`, and approve each request that it makes meanwhile."""

        def approve_pending():
            for approval in self.tenant.approver.items("/v1/approvals", state="pending"):
                operation = self.tenant.admin.call("GET", f"/v1/operations/{approval['operation_id']}")
                self.tenant.approve(operation)
                self.approved.append((operation.get("further_actions"), operation.get("covers")))
                self.effect = approval["effect"]
            return result.done()

        with ThreadPoolExecutor() as pool:
            result = pool.submit(work)
            wait_until("the write has ended", approve_pending, TIMEOUT_S)
            return result.result()

    def job(self, scopes, method, path, body=None):
        """Run a job with one write, in the service's language. Return the guard's error, if any."""
        with ringfence.Client(self.tenant.cluster.urls, self.tenant.orchestrator.token) as client:
            job = client.assign_job(f"job-{uuid.uuid4()}", scopes, wait=TIMEOUT_S)
            work = self._work_in_python if self.language == "python" else self._work_in_node
            return self.approving(lambda: work(client, job, method, self.url + path, body))

    def transfer(self, to, cents):
        scopes = ["account/ann", f"account/{to}"]
        return self.job(scopes, "POST", "/accounts/ann/transfers", {"to": to, "cents": cents})

    def once(self, resource, action, method, path, scopes=None):
        """Call a run-once function that ignores its response, then one that raises. Return the errors."""
        slot, tenant = str(uuid.uuid4()), self.tenant
        with ringfence.Client(tenant.cluster.urls, tenant.orchestrator.token) as client:
            job = [client.assign_job(slot, scopes, wait=TIMEOUT_S)] if scopes else []
            call = [resource, action, slot, method, self.url + path, *job]
            if self.language == "python":
                return self.approving(lambda: self._once_in_python(client, *call))
            env = environment(tenant.cluster.cli_env(tenant.orchestrator.token) | {"SOURCE": str(REPOSITORY)})
            command = ["node", SERVICES / "once.mjs", *call]
            return self.approving(
                lambda: json.loads(subprocess.check_output(command, env=env, timeout=TIMEOUT_S))
            )

    def _once_in_python(self, client, resource, action, slot, method, url, job=None):
        errors = []
        with client.take(job, ttl=TIMEOUT_S) if job else nullcontext(client) as owner:

            @owner.once(resource, action, slot=slot, command=lambda is_strict: None, approval_wait=TIMEOUT_S)
            def write(is_strict):
                response = HTTP.request(method, url, auth=ringfence.GuardAuth())
                if is_strict:
                    response.raise_for_status()

            for is_strict in (False, True):
                try:
                    call = partial(write, is_strict)
                    owner.step("write", call) if job else call()
                except (ringfence.Error, httpx.HTTPError) as error:
                    errors.append(f"{type(error).__name__}: {error}")
        return errors

    def _work_in_python(self, client, job, method, url, body):
        auth, bodies = ringfence.GuardAuth(wait=TIMEOUT_S), []
        with (
            client.take(job, ttl=TIMEOUT_S) as lease,
            httpx.Client(auth=auth, timeout=TIMEOUT_S) as http,
            suppress(ringfence.WriteRejected),
        ):
            lease.step("write", lambda: bodies.append(http.request(method, url, json=body).json()))
        return bodies[0]

    def _work_in_node(self, client, job, method, url, body):
        env = self.tenant.cluster.cli_env(self.tenant.orchestrator.token) | {"SOURCE": str(REPOSITORY)}
        command = ["node", SERVICES / "worker.mjs", job, method, url, *([json.dumps(body)] if body else [])]
        return json.loads(subprocess.check_output(command, env=environment(env), timeout=TIMEOUT_S))


@pytest.fixture(scope="module", params=["python", "typescript"])
def service(request, cluster, postgres, tmp_path_factory):
    tenant, directory = Tenant(cluster), tmp_path_factory.mktemp(request.param)
    tenant.set_rules(*RULES)
    with temporary_database(postgres) as dsn, psycopg.connect(dsn, autocommit=True) as db:
        migrate(dsn)
        db.execute(SCHEMA)
        with sdk_guards(request.param, tenant, directory, dsn, "bank") as guards:
            yield request.param, tenant, guards.files.url, db


@pytest.fixture
def bank(service):
    bank = Bank(*service)
    bank.db.execute("""DELETE FROM accounts; DELETE FROM devices;
        INSERT INTO accounts VALUES ('ann'), ('bob'), ('vip'), ('frozen');
        INSERT INTO devices VALUES ('edge'), ('core');
        INSERT INTO ports VALUES ('a', 'edge'), ('b', 'edge'), ('uplink', 'core')""")
    return bank


@pytest.mark.matrix_except("python")
def test_only_a_large_transfer_needs_approval(bank):
    assert (bank.transfer("bob", 100), bank.approved) == (None, [])
    assert (bank.transfer("bob", 101), bank.approved) == (None, [(["large_transfer"], ["account/bob"])])
    assert "large_transfer" in bank.effect
    assert bank.balances() == {"ann": -201, "bob": 201}


@pytest.mark.matrix_except("typescript")
def test_rule_on_the_other_account_causes_the_request(bank):
    assert (bank.transfer("vip", 1), bank.approved) == (None, [(None, ["account/vip"])])
    assert "account/vip" in bank.effect
    assert bank.balances() == {"ann": -1, "vip": 1}


@pytest.mark.matrix
def test_approved_delete_covers_its_cascade(bank):
    assert (bank.job(DEVICES, "DELETE", "/devices/edge"), bank.approved) == (None, [(None, ["port/**"])])
    assert bank.ports() == ["uplink"]


@pytest.mark.matrix_except("python")
def test_an_approved_route_asks_again_for_an_undeclared_cascade(bank):
    assert bank.job(DEVICES, "DELETE", "/undeclared/edge") is None
    assert bank.approved == [(None, None), (None, ["port/a", "port/b"])]
    assert "an earlier request was approved" in bank.effect
    assert bank.ports() == ["uplink"]


@pytest.mark.matrix
def test_a_handler_in_autocommit_mode_asks_for_each_kind_of_held_change(bank):
    assert bank.job([*DEVICES, "sweep/all"], "POST", "/sweeps/all") is None
    assert bank.approved == [(None, ["port/**"]), (None, ["device/**", "port/**"])]
    assert bank.ports() == ["uplink"] and value(bank.db, "SELECT count(*) FROM devices") == 1


def test_a_run_once_function_whose_rows_are_held_stays_open_and_names_the_remedy(bank):
    bank.db.execute("INSERT INTO accounts VALUES ('audited')")
    first = bank.once("account/audited", "credit", "POST", "/accounts/audited/credits")
    second = bank.once("device/edge", "retire", "DELETE", "/retired/edge", DEVICES)

    for errors in (first, second):
        assert len(errors) == 2, errors
        assert all(each.startswith("WriteRejected") and "a job's step" in each for each in errors), errors
    assert (bank.approved, bank.balances(), bank.ports()) == ([(None, None)], {}, ["a", "b", "uplink"])

    assert bank.once("account/ann", "credit", "POST", "/accounts/ann/credits") == []
    assert bank.balances() == {"ann": 1}


@pytest.mark.matrix
def test_denial_of_a_covered_row_holds(bank):
    assert (bank.transfer("frozen", 1)["error"], bank.approved) == ("action_not_permitted", [])
    assert bank.job(DEVICES, "DELETE", "/devices/core")["error"] == "action_not_permitted"
    assert (bank.balances(), bank.ports()) == ({}, ["a", "b", "uplink"])


@pytest.mark.matrix
def test_gateway_asks_for_what_the_guard_names(bank, binaries, tmp_path, cleanup):
    tenant = bank.tenant
    draft = binaries.cli("gateway", "init", "--guarded", "--name=bank", "--upstream-url", bank.url).stdout
    config = "\n".join(line for line in draft.splitlines() if not line.startswith("listen ="))
    gateway = Gateway(tmp_path, tenant.cluster, config, {"bank.token": "unused"}, tenant.name)
    cleanup.callback(gateway.kill)
    gateway.start()
    run = Run(tenant).api

    def send(method, path, body=None):
        key = str(uuid.uuid4())

        def decided():
            response = gateway.request(run, method, f"/bank{path}", body, key)
            return "approval_pending" not in response.text and response

        return bank.approving(lambda: wait_until("the write is decided", decided, TIMEOUT_S)).status_code

    def transfer(to, cents):
        return send("POST", "/accounts/ann/transfers", {"to": to, "cents": cents})

    assert [transfer("bob", 1), transfer("bob", 101), transfer("vip", 1)] == [200] * 3
    assert send("DELETE", "/devices/edge") == 200
    assert bank.approved == [
        (["large_transfer"], ["account/bob"]),
        (None, ["account/vip"]),
        (None, ["port/**"]),
    ]

    # These routes do not name the other rows, so the run needs its own lease.
    write_set = [{"scope": f"{name}/**", "mode": "optimistic"} for name in ("device", "port", "sweep")]
    lease = run.call("POST", "/v1/leases", {"write_set": write_set, "ttl_ms": 120_000})
    for method, path in [("DELETE", "/undeclared/edge"), ("POST", "/sweeps/all")]:
        bank.approved.clear()
        bank.db.execute("INSERT INTO devices VALUES ('edge'); INSERT INTO ports VALUES ('a', 'edge')")
        assert (send(method, path), len(bank.approved)) == (200, 2)
    run.call("DELETE", f"/v1/leases/{lease['id']}")

    assert transfer("frozen", 1) == 403
    assert (bank.balances(), bank.ports()) == ({"ann": -103, "bob": 102, "vip": 1}, ["uplink"])


def random_rule(random):
    segments = [random.choice("ab*") for _ in range(random.randrange(3))]
    scope = "/".join(["p", *segments]) + ("/**" if not segments or random.random() < 0.5 else "")
    match = random.choice([{}, {"actions": ["delete"]}, {"actions": ["large"]}, {"when": ["delete"]}])
    effect = random.choice([{"deny": True}, {"approval": "none"}, {"approval": "per_operation"}])
    return {"scope": scope} | match | effect


@pytest.mark.matrix
def test_guard_demands_no_approval_that_the_cluster_would_not(cluster, postgres):
    tenant, random, seen = Tenant(cluster), Random(1), set()
    with temporary_database(postgres) as dsn, psycopg.connect(dsn, autocommit=True) as db:
        migrate(dsn)
        for _ in range(POLICIES):
            rules = [random_rule(random) for _ in range(4)]
            if not tenant.try_set_rules(*rules).is_success:
                continue
            scopes = random.choice([["p/**"], ["p/a/**", "p/b/a"]])
            write_set = [{"scope": scope, "mode": "optimistic"} for scope in ("own/1", *scopes)]
            run = Run(tenant)
            run.lease = run.api.call("POST", "/v1/leases", {"write_set": write_set})
            grant = jwt.decode(run.lease["grant"], options={"verify_signature": False})

            for scope in ("p/**", "p/a/**", "p/a", "p/a/b", "p/b/**"):
                write = {"resource": "own/1", "action": "delete", "covers": [scope]}
                write |= random.choice([{}, {"further_actions": ["large"]}])
                verdict = value(db, "SELECT ringfence.cover(%s)", write | {"grant": grant, "compare": True})
                operation = run.claim(**write)
                tenant.cancel(operation)

                needs = (verdict["needs_approval"], operation["state"] == "awaiting_approval")
                # The guard knows only the rules of the leased parts.
                may_differ = scopes != ["p/**"] and not needs[0]
                assert needs[0] == needs[1] or may_differ, (rules, scopes, write)
                seen.add(needs[0])
    assert seen == {False, True}
