"""The ID of an assignment, which comes from a queue and so can be anything."""

import re

from ..errors import ForeignAssignment


def checked(assignment: object) -> str:
    if not (isinstance(assignment, str) and re.fullmatch(r"run_\w{26}", assignment, re.ASCII)):
        raise ForeignAssignment("the value is not an assignment; pass the ID that assign_job() returned")
    return assignment


def path_of(assignment: str) -> str:
    return f"/v1/assignments/{checked(assignment)}"
