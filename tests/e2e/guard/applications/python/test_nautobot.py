"""Nautobot as published, with `protect_models` and `guard_router`."""

import subprocess
import tempfile
import uuid
from contextlib import ExitStack, closing
from pathlib import Path

import httpx
import pytest

from guard.sql.support import error_of, set_rules
from harness import REPOSITORY, Cluster, Process, wait_until

from .sites import Site

# Nautobot's own migrations take most of the time.
pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]
SITE = Site("nautobot", "target/tools", start_s=1800)
POSITION, DEVICES = "Ringfence-Read-Position", "dcim/devices/"
WRITE_SET = [{"scope": f"{name}/**", "mode": "optimistic"} for name in ("dcim", "extras", "ipam")]
ANN = {"Authorization": f"Token {'ann':0<40}"}
BOT = {"Authorization": f"Token {'bot':0<40}", "Ringfence-Run": "any"}


class Inventory:
    """`add` and `edit` act as a person, and `read` and `write` as an agent."""

    def __init__(self, http, cluster):
        self.http, self.cluster, self._run = http, cluster, cluster.run()
        kind = self.add("dcim/location-types/", name="Site", content_types=["dcim.device"])
        maker = self.add("dcim/manufacturers/", name="Maker")
        self.device = {
            "location": self.add("dcim/locations/", name="Here", location_type=kind, status="Active"),
            "device_type": self.add("dcim/device-types/", model="Box", manufacturer=maker),
            "role": self.add("extras/roles/", name="Switch", content_types=["dcim.device"]),
            "status": "Active",
        }

    def add(self, path, **fields):
        response = self.http.post(path, json=fields, headers=ANN)
        assert (response.status_code, response.headers.get(POSITION)) == (201, None), response.text
        return response.json()["id"]

    def add_device(self):
        return self.add(DEVICES, name=uuid.uuid4().hex, **self.device)

    def edit(self, device, **fields):
        self.http.patch(f"{DEVICES}{device}/", json=fields, headers=ANN).raise_for_status()

    def serials(self, *devices):
        return [self.read(f"{DEVICES}{device}/").json().get("serial") for device in devices]

    def read(self, path):
        return self.http.get(path, headers=BOT)

    def write(self, method, path, body, *reads, approval=None):
        lease = self._run.call("POST", "/v1/leases", {"write_set": WRITE_SET, "ttl_ms": 300_000})
        headers = BOT | {"Ringfence-Grant": lease["grant"], "Idempotency-Key": str(uuid.uuid4())}
        headers[POSITION] = ",".join(read.headers[POSITION] for read in reads)
        headers |= approval or {}
        response = self.http.request(method, path, json=body, headers=headers)
        self._run.call("DELETE", f"/v1/leases/{lease['id']}")
        return response

    def approve(self, problem):
        """Request and grant the approval that a 409 describes, and return the write's headers."""
        members = ("resource", "action", "command", "covers", "read_positions", "summary")
        claim, key = {name: problem[name] for name in members if name in problem}, str(uuid.uuid4())
        operation = self._run.call("POST", "/v1/operations", claim, key)
        path, decision = f"/v1/approvals/{operation['approval']}", {"fingerprint": operation["fingerprint"]}
        self.cluster.role("approver").call("POST", f"{path}/approve", decision)
        self._run.start(operation)
        return {"Idempotency-Key": key, "Ringfence-Approval": self._run.call("GET", path)["statement"]}


def conflicts(response):
    assert response.status_code == 412, response.text
    return response.json()["resources"]


@pytest.fixture(scope="module")
def dsn(postgres):
    return postgres.create_database()


@pytest.fixture(scope="module")
def api(tmp_path_factory, binaries, dsn):
    subprocess.run([REPOSITORY / "scripts/setup", "nautobot"], check=True)
    directory = tmp_path_factory.mktemp("nautobot")
    with ExitStack() as stack:
        # The path of a socket must be short.
        socket = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "redis"
        command = ["redis-server", "--port", "0", "--unixsocket", socket, "--save", ""]
        stack.callback(Process(command, directory / "redis", cwd=directory).kill)
        wait_until("Redis listens", socket.exists)

        cluster = stack.enter_context(
            closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1))
        ).start()
        variables = {"RINGFENCE_URL": cluster.urls[0], "RINGFENCE_TOKEN": cluster.role("target").token}
        url = stack.enter_context(SITE.serve(directory / "site", dsn, variables | {"REDIS_SOCKET": socket}))
        http = stack.enter_context(httpx.Client(base_url=f"{url}/api/", trust_env=False, timeout=120))
        api = Inventory(http, cluster)
        wait_until("the guard starts", lambda: api.write("POST", DEVICES, {}).status_code == 400)
        yield api


def test_16_lines_guard_over_150_models(api, postgres, dsn):
    assert SITE.added_lines() <= 16
    assert int(postgres.sql(dsn, "SELECT count(DISTINCT family) FROM ringfence.protected_tables")) > 150


@pytest.mark.parametrize(("method", "result"), [("PATCH", "agent"), ("DELETE", None)])
def test_a_bulk_write_keeps_an_edit_after_the_list(api, method, result):
    devices = api.add_device(), api.add_device()
    body = [{"id": device, "serial": "agent"} for device in devices]
    listed = api.read(DEVICES)
    api.edit(devices[1], serial="person")
    assert conflicts(api.write(method, DEVICES, body, listed)) == [f"dcim/device/{devices[1]}"]
    assert api.serials(*devices) == ["", "person"]

    api.write(method, DEVICES, body, api.read(DEVICES)).raise_for_status()
    assert api.serials(*devices) == [result, result]


def test_a_cascade_keeps_an_address_that_was_just_attached(api):
    device, network = api.add_device(), {"status": "Active", "namespace": "Global"}
    interface = api.add("dcim/interfaces/", device=device, name="eth0", type="virtual", status="Active")
    api.add("ipam/prefixes/", prefix="192.0.2.0/24", **network)
    address = api.add("ipam/ip-addresses/", address="192.0.2.1/24", **network)

    read = api.read(url := f"{DEVICES}{device}/")
    link = api.add("ipam/ip-address-to-interface/", ip_address=address, interface=interface)
    assert conflicts(api.write("DELETE", url, None, read)) == [f"ipam/ipaddresstointerface/{link}"]

    direct = api.read(f"ipam/ip-address-to-interface/{link}/").raise_for_status()
    assert api.write("DELETE", url, None, read, direct).status_code == 204


def test_an_approver_sees_the_interfaces_that_go_with_a_device(api, cleanup):
    device = api.add(DEVICES, name="core-1", **api.device)
    for number in range(48):
        api.add("dcim/interfaces/", device=device, name=f"eth{number}", type="virtual", status="Active")
    set_rules(api.cluster, {"scope": "dcim/interface/**", "approval": "per_operation"})
    cleanup.callback(set_rules, api.cluster)

    read = api.read(url := f"{DEVICES}{device}/")
    problem = api.write("DELETE", url, None, read).json()
    assert problem["summary"]["title"].startswith("Delete device core-1 and 48 interfaces, and possibly rows")
    assert "public.extras_objectchange" in problem["summary"]["unprotected_tables"]
    assert problem["covers"] == ["dcim/interface/**"] and api.read(url).status_code == 200
    assert api.write("DELETE", url, None, read, approval=api.approve(problem)).status_code == 204


def test_a_nested_list_keeps_a_new_tag(api):
    device, tag = api.add_device(), api.add("extras/tags/", name="Keep", content_types=["dcim.device"])
    read = api.read(url := f"{DEVICES}{device}/")
    api.edit(device, tags=[tag])
    assert conflicts(api.write("PATCH", url, {"tags": []}, read))
    assert api.write("PATCH", url, {"tags": []}, api.read(url)).json()["tags"] == []


def test_a_search_or_a_creation_is_enough_to_save(api):
    created = api.write("POST", DEVICES, api.device | {"name": "new"}).raise_for_status()
    url = f"{DEVICES}{created.json()['id']}/"
    assert error_of(api.write("PATCH", url, {"serial": "0"})) == (428, "precondition_required")
    assert api.write("PATCH", url, {"serial": "1"}, created).status_code == 200
    assert api.write("PATCH", url, {"serial": "2"}, api.read(f"{DEVICES}?q=new")).status_code == 200

    found = api.http.post("graphql/", json={"query": '{devices(name: "new") {serial}}'}, headers=BOT)
    assert found.json()["data"]["devices"] == [{"serial": "2"}]
    assert api.write("PATCH", url, {"serial": "3"}, found).status_code == 200


def test_an_extra_action_is_guarded_and_exceptions_are_closed(api):
    url = f"{DEVICES}{api.add_device()}/"
    noted = api.write("POST", f"{url}notes/", {"note": "checked"}, api.read(url))
    assert noted.headers["ringfence-outcome"] == "created"
    for path in ("users/tokens/", "extras/git-repositories/"):
        assert error_of(api.http.post(path, json={}, headers={"Authorization": BOT["Authorization"]})) == (
            403,
            "forbidden",
        )
