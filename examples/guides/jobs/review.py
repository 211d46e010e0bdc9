"""Reserves order 9, and pauses its job until it is run with `--approved`. It needs `shop.py`.

Usage: python review.py JOB_ID [--approved]
"""

import sys

import httpx
import ringfence


def post(action: str) -> None:
    httpx.post(f"http://127.0.0.1:8080/orders/9/{action}", auth=ringfence.GuardAuth()).raise_for_status()


with ringfence.Client(role="worker").take(sys.argv[1]) as job:
    job.step("reserve", post, "reserve")
    if "--approved" in sys.argv:
        job.step("pay", post, "pay")
        job.step("ship", post, "ship")
    else:
        job.pause()
