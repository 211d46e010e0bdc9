"""A Temporal activity that takes its assignment."""

import ringfence
from ringfence.temporal import assigned
from temporalio import activity

import jobs


@activity.defn
@assigned(ringfence.Client())
def create_group(lease: ringfence.TakenLease, group: str, owner: str) -> str:
    return jobs.create_group(lease, group, owner)
