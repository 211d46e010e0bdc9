"""A type checker tells blocking calls from async ones. scripts/lint-python checks this; nothing runs it."""

from typing_extensions import assert_type

import ringfence


async def call_both(blocking: ringfence.Client, awaiting: ringfence.AsyncClient) -> None:
    assert_type(blocking.get_operation("x"), ringfence.Operation)
    assert_type(await awaiting.get_operation("x"), ringfence.Operation)
    assert_type(next(blocking.approvals()), ringfence.Approval)

    # In strict mode, this comment is an error unless the argument is one.
    blocking.get_operation(1)  # type: ignore[arg-type]

    async with awaiting.run() as run, run.lease("a/b") as lease:
        assert_type(lease, ringfence.AsyncLease)
