"""Reserves, pays for and ships order 13, as the job whose ID is its argument. It needs the jobs' shop."""

import sys

import httpx
import ringfence


def post(action: str) -> None:
    httpx.post(f"http://127.0.0.1:8080/orders/13/{action}", auth=ringfence.GuardAuth()).raise_for_status()


with ringfence.Client(role="worker").take(sys.argv[1]) as job:
    for action in ("reserve", "pay", "ship"):
        job.step(action, post, action)
