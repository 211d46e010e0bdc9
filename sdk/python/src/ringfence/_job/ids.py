"""The ID of a job, which comes from a queue and so can be anything."""

import re

from ..errors import ForeignAssignment


def checked(job_id: object) -> str:
    if not (isinstance(job_id, str) and re.fullmatch(r"run_\w{26}", job_id, re.ASCII)):
        raise ForeignAssignment("the value is not a job ID; pass the ID that assign_job() returned")
    return job_id


def path_of(job_id: str) -> str:
    return f"/v1/assignments/{checked(job_id)}"
