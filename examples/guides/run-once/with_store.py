"""Keeps the slots of a run-once function in an intent store."""

from datetime import timedelta

import ringfence

client = ringfence.Client()
store = ringfence.IntentStore("intents")


@client.once("report/{month}", "send", slot="{month}", store=store)
def send_report(month: str) -> str:
    return f"sent the report for {month}"


print(send_report("2026-01"))
print(f"pruned {store.prune(older_than=timedelta(days=400))} slots")

# Output:
# sent the report for 2026-01
# pruned 0 slots
