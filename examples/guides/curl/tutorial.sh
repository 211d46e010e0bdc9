#!/usr/bin/env bash
# The three programs of docs/guides/tutorial.md, with curl and jq. It needs the tutorial's cluster and service.
set -euo pipefail

CLUSTER=$RINGFENCE_DIR/cluster.json
ALERTS=${ALERTS_URL:-http://127.0.0.1:8088}/v1/notification-policies
NODE=$(jq -r '.nodes[0].api' "$CLUSTER")

# api TOKEN METHOD PATH [BODY] calls the cluster. A node responds with 503 during an election, which curl retries.
api() {
  curl -fsS --retry 9 -X "$2" "$NODE$3" -H "Authorization: Bearer $1" \
    -H "Idempotency-Key: $(new_key)" -H 'Content-Type: application/json' ${4:+-d "$4"}
}

new_key() { cat /proc/sys/kernel/random/uuid; }

# new_run NAME prints the credential of a new run.
new_run() { api "$ORCHESTRATOR" POST /v1/runs "{\"name\": \"$1\"}" | jq -r .token; }

# acquire RUN ALERT [TTL_MS] prints a lease. Nothing here renews it, so the default TTL is long.
acquire() {
  api "$1" POST /v1/leases "{
    \"write_set\": [{\"scope\": \"notification-policy/$2\", \"mode\": \"exclusive\"}],
    \"ttl_ms\": ${3:-300000}, \"wait_ms\": 60000
  }"
}

release() { api "$1" DELETE "/v1/leases/$(jq -r .id <<<"$2")" >/dev/null; }

token() { jq .fence <<<"$1"; }

# prepare ALERT CHANNEL reads an alert, and prints the write that adds a channel to the version that was read.
prepare() {
  curl -sS --retry 6 --retry-connrefused "$ALERTS/$1" -w '{"etag": [%header{etag}]}' |
    jq -s --arg alert "$1" --arg channel "$2" '{
      alert: $alert,
      version: (if .[1].etag == [] then "If-None-Match: *" else "If-Match: \"\(.[1].etag[0])\"" end),
      body: {destinations: (.[0].destinations + [$channel] | unique), severity: "high"}
    }'
}

# send WRITE LEASE sends a write under the lease's grant, and prints "done" or the guard's error.
send() {
  curl -sS -X PUT "$ALERTS/$(jq -r .alert <<<"$1")" \
    -H "Ringfence-Grant: $(jq -r .grant <<<"$2")" \
    -H "Idempotency-Key: $(new_key)" \
    -H "$(jq -r .version <<<"$1")" \
    -H 'Content-Type: application/json' -d "$(jq .body <<<"$1")" |
    jq -r 'if .error then "rejected with \(.error)" else "done" end'
}

add() { send "$(prepare "$1" "$2")" "$3"; }

leader() { api "$ORCHESTRATOR" GET /v1/cluster | jq .leader; }

write_sets() {
  lease_a=$(acquire "$A" prod)
  echo "A holds prod with token $(token "$lease_a")"
  lease_b=$(acquire "$B" staging)
  echo "B holds staging with token $(token "$lease_b")"

  exec 3< <(acquire "$C" prod)
  until api "$ORCHESTRATOR" GET /v1/resources/notification-policy/prod | jq -e '.waiting != []' >/dev/null; do
    sleep 0.1
  done
  echo "C waits for prod"

  echo "A adds mail to prod: $(add prod mail "$lease_a")"
  echo "B adds chat to staging: $(add staging chat "$lease_b")"
  echo "B adds chat to prod: $(add prod chat "$lease_b")"

  release "$A" "$lease_a"
  lease_c=$(cat <&3)
  echo "A releases prod, and C holds it with token $(token "$lease_c")"

  release "$B" "$lease_b"
  release "$C" "$lease_c"
}

late_write() {
  old=$(acquire "$A" billing 2000)
  write=$(prepare billing mail)
  echo "A gets token $(token "$old"), reads the alert and stalls"

  lease=$(acquire "$B" billing)
  echo "B gets token $(token "$lease") and adds pager: $(add billing pager "$lease")"
  echo "A wakes up and writes with token $(token "$old"): $(send "$write" "$old")"
  release "$B" "$lease"

  lease=$(acquire "$A" billing)
  echo "A gets token $(token "$lease") and sends the same write: $(send "$write" "$lease")"
  echo "A reads again and adds mail: $(add billing mail "$lease")"
  release "$A" "$lease"

  echo "The alert notifies $(curl -fsS "$ALERTS/billing" | jq -r '.destinations | join(", ")')"
}

failover() {
  lease=$(acquire "$A" prod)
  echo "A holds prod with token $(token "$lease")"

  # An SDK moves to another node by itself. Any node accepts any request.
  first=$(leader)
  NODE=$(jq -r "first(.nodes[] | select(.id != $first)).api" "$CLUSTER")
  pid=$(jq ".nodes[] | select(.id == $first).pid" "$CLUSTER")
  echo "Node $first is the leader. In another terminal, run: kill -9 $pid"
  while successor=$(leader) && [[ $successor == "$first" || $successor == null ]]; do sleep 0.1; done
  echo "Node $successor is the new leader"

  echo "A's lease is still $(api "$A" GET "/v1/leases/$(jq -r .id <<<"$lease")" | jq -r .state)"
  echo "A adds chat with token $(token "$lease"): $(add prod chat "$lease")"
  release "$A" "$lease"

  lease=$(acquire "$B" prod)
  echo "A releases prod, and B holds it with token $(token "$lease")"
  release "$B" "$lease"
}

ORCHESTRATOR=$(jq -r .tokens.orchestrator "$CLUSTER")
A=$(new_run A) B=$(new_run B) C=$(new_run C)
write_sets
late_write
failover
