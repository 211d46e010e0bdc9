"""Calls the upstream `billing` through the gateway, and waits up to ten minutes for an approval."""

import requests
import ringfence

GATEWAY = "http://127.0.0.1:7300"

client = ringfence.Client()
with client.run("refund") as run, run.lease("orders/7", wait=60):
    auth = ringfence.GatewayAuth(run, url=GATEWAY, wait=600)
    url = f"{GATEWAY}/billing/orders/7/refunds"
    response = requests.post(url, json={"amount": 5}, auth=auth, timeout=60)
    print(response.status_code)

# Output:
# 201
