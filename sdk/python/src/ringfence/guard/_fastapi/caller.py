"""Recognizes by name the headers and cookies that describe the caller, and not the write.

A wrong match would take an input out of the approved command, so `X-Partition-Key` and `X-Card-Token` must
not match. An application lists the names that are missed in `ignore`.
"""

import re

_PURPOSE = "access|admin|api|app|auth|bearer|client|csrf|id|internal|private|secret|service|session|user|xsrf"
_CALLER = re.compile(
    rf"(x-)?(({_PURPOSE})-?)*(auth|authentication|authorization|jwt|key|password|secret|session|signature|token)"
    r"|.*-(api-?key|(access|api|auth|session)-token)"
    r"|(x-)?(sid|(correlation|request|session|trace)-?id|user-agent|forwarded(-for)?|real-ip)"
)
_CHECKED = re.compile(r".*-(secret|signature|token)(-[0-9]+)?")


def describes_caller(name: str, only_checked: bool) -> bool:
    """`only_checked` means that the handler does not receive the result of the code that reads the input."""
    name = name.lower().replace("_", "-")
    return bool(_CALLER.fullmatch(name) or (only_checked and _CHECKED.fullmatch(name)))
