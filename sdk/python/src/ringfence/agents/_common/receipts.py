"""The receipts that have fields. Each is one word, whose first field is its kind."""

from urllib.parse import quote, unquote

READ = "v"
"""The resource, path and version of the conversation's own read."""
REPORTED = "u"
"""The same for a read that the conversation knows only from a hold or from another agent."""
GONE = "x"
"""A path that was not found."""
ADVANCE = "a"
"""A resource, and its versions before and after a conditional write."""
UNVERSIONED = "c"
"""The job, digest and tool of a reading call that only its own job can check."""
TOOL = "n"
"""The digest of a path, and the name of the tool that has read it."""
POSITION = "p"
"""The service and the read position of what a result shows, and the resource if the read was direct."""
DIRECT_VERSION = "d"
"""The position, resource and version of a direct read."""
OLDEST = "o"
"""A job, a service and the oldest position there. Each result repeats it, in case others are trimmed."""
WRITER = "i"
"""A job, a service and the conversation's writer ID there. Without fields, it ends the use of earlier IDs."""
WRITTEN = "b"
"""The path of a write, which outdates the reads of the paths above it."""
CHANGED = "m"
"""The path of a write, its route's resource, and the resources that it has changed, joined by `=`."""
SAVED = "e"
"""The path of a PUT that has passed although its read counted as outdated."""
TOLD = "t"
"""Starts a receipt without fields, which shows the state of a call that was not applied."""


def receipt_of(kind: str, *fields: str) -> str:
    return ",".join([kind, *map(quote, fields)])


def fields_of(receipt: str) -> list[str]:
    return [unquote(each) for each in receipt.split(",")]
