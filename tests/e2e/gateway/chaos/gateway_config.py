"""The configuration of a replica: one route for each way in which an unknown write is settled."""

from harness import reserve_port

# Longer than the lease, so that a stalled response outlasts it.
TIMEOUT_MS = 3000


def gateway_config(ledger_url: str, ssh_address: str, host_key: str, command_port: int) -> str:
    return f"""
        listen = "127.0.0.1:{reserve_port()}"
        limits.wait_ms = 200

        [upstreams.api]
        mode = "explicit"
        url = "{ledger_url}"
        timeout_ms = {TIMEOUT_MS}

        [[upstreams.api.routes]]
        method = "POST"
        path = "/ledger/plain"
        resource = "ledger/plain"
        action = "append"

        [[upstreams.api.routes]]
        method = "POST"
        path = "/ledger/keyed"
        resource = "ledger/keyed"
        action = "append"
        idempotency = {{ header = "Idempotency-Key", retention_ms = 3600000 }}

        [[upstreams.api.routes]]
        method = "POST"
        path = "/ledger/lookup"
        resource = "ledger/lookup"
        action = "append"
        lookup.insert_at = "/marker"
        lookup.path = "/ledger/lookup?marker={{operation}}"
        lookup.expect = {{ "/marker" = "{{operation}}" }}

        [[upstreams.api.routes]]
        method = "GET"
        path = "/ledger/versioned"
        resource = "ledger/versioned"
        version.source = "header"

        [[upstreams.api.routes]]
        method = "POST"
        path = "/ledger/versioned"
        resource = "ledger/versioned"
        action = "append"
        version = {{ source = "header", unique = true, required = true }}

        [upstreams.host]
        mode = "explicit"
        url = "ssh://agent@{ssh_address}"
        auth = {{ type = "ssh_key", secret_file = "host.key" }}
        host_key = "{host_key}"
        timeout_ms = {TIMEOUT_MS}

        [upstreams.host.commands.append]
        argv = ["bash", "append.sh", "{command_port}", "{{key}}"]
        params.key = "string"
        resource = "ledger/ssh"
    """
