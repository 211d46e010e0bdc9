"""Numbers and byte-order marks in JSON request bodies."""

import pytest


def lease_request(ttl):
    return f'{{"write_set": [{{"scope": "app/eu", "mode": "shared"}}], "ttl_ms": {ttl}}}'


@pytest.mark.parametrize("ttl", ["45000.0", "4.5e4"])
def test_a_whole_number_is_an_integer(ttl, tenant):
    response = tenant.run.send("POST", "/v1/leases", lease_request(ttl).encode())
    assert (response.status_code, response.json().get("ttl_ms")) == (201, 45_000)


@pytest.mark.parametrize("ttl", ["45000.5", "-45000.0", "1e30"])
def test_another_number_is_rejected_by_field(ttl, tenant):
    response = tenant.run.send("POST", "/v1/leases", lease_request(ttl).encode())
    assert (response.status_code, response.json()["error"]) == (400, "invalid_field")
    assert "ttl_ms" in response.text


def test_a_byte_order_mark_is_rejected_by_name(tenant):
    response = tenant.run.send("POST", "/v1/leases", lease_request(45_000).encode("utf-8-sig"))
    assert (response.status_code, response.json()["error"]) == (400, "malformed_json")
    assert "BOM" in response.text


def claim(tenant, amount):
    body = f'{{"resource": "invoice/a", "action": "charge", "command": {{"amount": {amount}}}}}'
    return tenant.run.send("POST", "/v1/operations", body.encode())


@pytest.mark.parametrize("amount", ["19.99", "0.9999999999999999", "1.000000000000000001", "1e-30"])
def test_a_fraction_in_a_command_is_the_nearest_double(amount, tenant):
    assert claim(tenant, amount).json()["command"] == {"amount": float(amount)}


@pytest.mark.parametrize("amount", ["19.99", "1.000000000000000001"])
def test_an_exact_field_takes_a_fraction_only_as_a_string(amount, tenant):
    tenant.put_rules({"scope": "invoice/**", "exact": ["/amount"]})
    assert claim(tenant, amount).json().get("error") == "inexact_number"
    assert claim(tenant, f'"{amount}"').json()["command"] == {"amount": amount}
