"""The names under which stored results and digests know the SDK's own classes.

A name must not change when its class moves. Otherwise a stored result could not be read, and a retry would
seem to have other arguments.
"""

# A class's present module, its module in stored data, and the classes that have moved between the two.
_MOVES = (
    ("_common.types", "_types", "Approval Operation Plan Scope"),
    ("_job.history", "_strict.history", "History HistoryWrite"),
    ("_request.attempt", "_attempt", "Attempt"),
    ("_transport.stream", "_stream", "Batch"),
    ("agents._common.calls", "agents._calls", "FailedCall Refused ToolCall UnappliedCall Unfinished"),
    ("guard._common.messages", "guard._messages", "Request Response"),
    ("guard._common.rejection", "guard._rejection", "Rejection"),
    ("guard._route.claim", "guard._claim", "Claim ExternalEffect UnknownEffect"),
    ("guard._route.route", "guard._route", "Route"),
    ("guard._write.recovery", "guard._recovery", "Reseeded"),
)
STORED_NAMES = {
    f"ringfence.{module}.{name}": f"ringfence.{stored}.{name}"
    for module, stored, names in _MOVES
    for name in names.split()
}
