#!/usr/bin/env bash
# An approval without an SDK: an agent creates a payment, a person approves it, and an auditor checks who did.
# It needs curl and jq. Run it in the root of a clone, after `cargo build --bin ringfence --example payments`.
set -euo pipefail
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT

# The example policies require the approval, and the `payments` service enforces it.
export PATH=$PWD/target/debug:$PWD/target/debug/examples:$PATH
policies=$PWD/examples/policy/policies.yaml
cd "$(mktemp -d)"

ringfence up --nodes 1 --port 0 > cluster.log &
until grep -qs ^ready cluster.log; do sleep 0.2; done
ringfence policy put "$policies" --if-match 0

api=$(jq -r '.nodes[0].api' ringfence-data/cluster.json)
payments --cluster "$api" --db payments.sqlite \
  --token "$(jq -r .tokens.target ringfence-data/cluster.json)" > payments.log &
until grep -qs ^listening payments.log; do sleep 0.2; done
target=$(sed -n 's/^listening //p' payments.log)

# The agent leases one payment. The lease alone does not permit the write.
token=$(ringfence run create 'bill order 1042' --allow payment/order-1042 --output json | jq -r .token)
agent() { ringfence "$@" --token "$token" --output json; }
agent lease acquire --scope payment/order-1042 --ttl 5m > lease.json

key=$(cat /proc/sys/kernel/random/uuid)
payment='{"order": "order-1042", "amount_minor": 1250}'
pay() {
  curl -s "$target/v1/payments" -H 'Content-Type: application/json' -d "$payment" \
    -H "Ringfence-Grant: $(jq -r .grant lease.json)" -H "Idempotency-Key: \"$key\"" "$@"
}
pay | jq -r .error
# Output: approval_required

# The agent describes the write as an operation, with the same key and body. `intend` is the service's name for this
# action. The business key keeps another agent from billing the same order.
agent op create payment/order-1042 intend --key "$key" --command "$payment" \
  --business-key order-1042 --lease "$(jq -r .id lease.json)" > operation.json
operation=$(jq -r .id operation.json)
approval=$(jq -r .approval operation.json)
jq -r .state operation.json
# Output: awaiting_approval

# The approver reviews the request, and approves its fingerprint, so that the approval fits no other payment.
ringfence approval show "$approval" --output json > review.json
jq -r .effect review.json
# Output: intend payment/order-1042 (amount_minor: 1250)
ringfence approval approve "$approval" --fingerprint "$(jq -r .fingerprint review.json)"

# The agent starts the operation, sends the signed statement with the write, and reports the result.
agent op start "$operation" | jq -r .state
# Output: running
statement=$(agent approval show "$approval" | jq -r .statement)
pay -H "Ringfence-Approval: $statement" | jq -c .
# Output: {"order":"order-1042","amount_minor":1250}
agent op complete "$operation" succeeded --status 201 | jq -r .state
# Output: succeeded
agent lease release "$(jq -r .id lease.json)"

# The auditor verifies the journal with the cluster's public keys, and reads it with the audit key.
ringfence audit explain "$operation"
ringfence audit export journal.jsonl
curl -s "$api/.well-known/jwks.json" > jwks.json
ringfence audit verify journal.jsonl --keys jwks.json
ringfence audit decrypt journal.jsonl --key-file ringfence-data/audit.key |
  jq -r 'select(.event == "approval.approve") | .principal'
# Output: approver:local-approver
