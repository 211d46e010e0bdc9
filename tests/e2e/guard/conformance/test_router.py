"""The Rust `GuardedRouter` passes each test of `service` that applies to routes with read positions."""

import pytest

from . import test_conformance, test_contract, test_lookups
from .services import ROUTER
from .test_contract import resource, url  # noqa: F401
from .test_lookups import expiring_grant, job, run  # noqa: F401

pytestmark = pytest.mark.parametrize("service", [ROUTER], indirect=True)

NOT_APPLICABLE = {
    "test_an_unusual_spelling_of_a_key_is_rejected": "The database names the rows of a protected route.",
    "test_external_effect_is_found": "A `Tx` cannot claim an external effect.",
    "test_every_guard_gives_the_provider_the_same_stable_key": "A `Tx` cannot claim an external effect.",
    "test_writes_and_version_errors_name_the_resource": "The routes take positions, and require no version.",
    "test_discovery_describes_each_route": "It expects a versioned route and an external effect.",
    "test_response_is_returned_only_within_the_grant": "The response also has a position and a resource.",
}
globals().update(
    (name, test)
    for module in (test_contract, test_lookups)
    for name, test in vars(module).items()
    if name.startswith("test_") and name not in NOT_APPLICABLE
)


@pytest.mark.matrix
def test_json_writes(cluster, service, tmp_path):
    test_conformance.test_json_writes(cluster, service, tmp_path)


@pytest.mark.matrix
def test_json_writes_in_every_scenario(cluster, service, tmp_path):
    test_conformance.test_json_writes_in_every_scenario(cluster, service, tmp_path)


@pytest.mark.matrix
def test_form_writes(cluster, service, tmp_path):
    test_conformance.test_form_writes(cluster, service, tmp_path)
