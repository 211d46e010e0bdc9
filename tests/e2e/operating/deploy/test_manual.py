"""The deployment page works as printed, on separate hosts."""

import json
import re

import pytest

from docs.pages import blocks
from harness import wait_until

from .network import HOSTS, WORKSTATION
from .reader import Reader


def held_leases(reader):
    listing = reader.type("ringfence --cluster-dir prod/default lease list --state held --output json")
    return [(lease["id"], lease["fence"]) for lease in json.loads(listing)["items"]]


def scraped_hosts(reader):
    response = reader.type("curl -s --noproxy '*' http://127.0.0.1:9090/api/v1/targets || true")
    targets = json.loads(response)["data"]["activeTargets"] if response.startswith("{") else []
    return {target["scrapeUrl"] for target in targets if target["health"] == "up"}


def status(reader):
    return json.loads(reader.type("ringfence cluster status --output json"))


def test_from_nothing_to_a_failover(network):
    reader = Reader(network)
    reader.open("operating/deploy.md", until="Profiles")
    assert re.fullmatch(r"fence \d+\n", reader.follow("lease exec"))
    assert "FAIL" not in reader.follow("doctor")
    assert re.search(r"https://[abc]\.example:7101/ui", reader.follow("ringfence ui"))
    reader.follow("prometheus")

    reader.follow("--renew")
    wait_until("the new certificate is served", lambda: reader.is_served(HOSTS[0], "prod/node-1/node.pem"))
    expected = {f"https://{host}:7101/metrics" for host in HOSTS}
    wait_until("Prometheus scrapes every node", lambda: scraped_hosts(reader) == expected)
    assert (network.home(WORKSTATION) / "prometheus-data/wal").is_dir()

    assert reader.finished

    reader.type("ringfence --cluster-dir prod/client cluster leader 3")
    hold = "ringfence --cluster-dir prod/default lease exec --scope test/failover --ttl 30s -- sleep 3600"
    reader.running["holder"] = network.spawn(WORKSTATION, hold)
    [lease] = wait_until("the lease is held", lambda: held_leases(reader))
    assert status(reader)["leader"] == 3
    reader.running.pop("c.example").kill()
    assert lease[0] in reader.type("ringfence lease list --state held")
    assert status(reader)["leader"] in (1, 2)
    assert "c.example" in reader.type("ringfence doctor || true")
    assert held_leases(reader) == [lease]
    assert all(process.running for process in reader.running.values())
    assert not [host for host in HOSTS if list(network.home(host).rglob("ca-key.pem"))]


@pytest.mark.matrix
def test_the_hand_written_configuration_forms_a_cluster(network):
    [template] = blocks("operating/deploy.md", "toml")
    network.run(WORKSTATION, blocks("operating/deploy.md", "sh")[-1])
    for number, host in enumerate(HOSTS, 1):
        config = template.replace("id = 1", f"id = {number}").replace("node-1", f"node-{number}")
        (network.home(host) / "node.toml").write_text(config.replace('"a.example', f'"{host}'))
        network.run(WORKSTATION, f"scp -r certs signing.pem audit.key operator.token {host}:.")
        network.spawn(host, "ringfence serve --config node.toml")
    network.run(
        WORKSTATION,
        """
        RINGFENCE_URL=https://a.example:7101,https://b.example:7101 RINGFENCE_CA_FILE=certs/ca.pem \\
            RINGFENCE_TOKEN=$(cat operator.token) ringfence tenant create default --dir default
        ringfence --cluster-dir default lease exec --scope job/first -- true
        """,
    )
