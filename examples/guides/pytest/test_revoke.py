"""Revokes a lease as an admin, and checks that its holder notices."""

import pytest
import ringfence
from ringfence.testing import LocalCluster


def test_holder_notices(ringfence_client: ringfence.Client, ringfence_cluster: LocalCluster) -> None:
    admin = ringfence_cluster.client("admin")
    with pytest.raises(ringfence.LeaseLost):
        with ringfence_client.run("a") as run, run.lease("release/prod-eu") as lease:
            admin.revoke_lease(lease.id, lease.fence, "a drill")
            assert lease.lost.wait(10)
