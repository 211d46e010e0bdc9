"""Two workers hold leases side by side, and a third waits because its write set overlaps."""

import time
from concurrent.futures import ThreadPoolExecutor

import ringfence

from alerts import add

PROD, STAGING = "notification-policy/prod", "notification-policy/staging"

client = ringfence.Client()
with client.run("A") as a, client.run("B") as b, client.run("C") as c, ThreadPoolExecutor() as pool:
    lease_a = a.lease(PROD).acquire()
    print("A holds prod with token", lease_a.fence)
    lease_b = b.lease(STAGING).acquire()
    print("B holds staging with token", lease_b.fence)

    request_c = pool.submit(c.lease(PROD, wait=60).acquire)
    while not client.get_resource(PROD)["waiting"]:
        time.sleep(0.1)
    print("C waits for prod")

    print("A adds mail to prod:", add("prod", "mail", lease_a.grant))
    print("B adds chat to staging:", add("staging", "chat", lease_b.grant))
    print("B adds chat to prod:", add("prod", "chat", lease_b.grant))

    lease_a.release()
    lease_c = request_c.result()
    print("A releases prod, and C holds it with token", lease_c.fence)

    lease_b.release()
    lease_c.release()
