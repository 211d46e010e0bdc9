"""A worker stalls until its lease has passed to another, and then sends the write that it had prepared."""

import ringfence

from alerts import add, channels, prepare, send

BILLING = "notification-policy/billing"

client = ringfence.Client()
with client.run("A") as a, client.run("B") as b:
    # This lease ends after two seconds, as it would if A froze and could not renew it.
    old = a.lease(BILLING, max_hold=2).acquire()
    old_grant, write = old.grant, prepare("billing", "mail")
    print(f"A gets token {old.fence}, reads the alert and stalls")

    with b.lease(BILLING, wait=60) as lease:
        print(f"B gets token {lease.fence} and adds pager:", add("billing", "pager", lease.grant))
        print(f"A wakes up and writes with token {old.fence}:", send(write, old_grant))

    with a.lease(BILLING) as lease:
        print(f"A gets token {lease.fence} and sends the same write:", send(write, lease.grant))
        print("A reads again and adds mail:", add("billing", "mail", lease.grant))

print("The alert notifies", channels("billing"))
