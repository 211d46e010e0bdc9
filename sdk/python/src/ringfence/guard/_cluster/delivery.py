"""Delivers the receipts in the outbox, without holding a transaction during a call to the cluster."""

import time

from ... import Client
from ..._common.log import guard_log as log
from ...errors import InvalidRequest
from . import receipts
from .link import Link, Realm

# A deadline after the key reserves a receipt for 20 s, so that other processes do not send it too.
_RESERVE = """
    UPDATE ringfence.outbox SET key = split_part(key, ' ', 1) || ' ' || (ringfence.now_of('{}') + 20000)
    WHERE number = ANY (ARRAY(
        SELECT number FROM ringfence.outbox WHERE cluster = %s AND tenant = %s AND topic = %s
            AND split_part(key, ' ', 2) < ringfence.now_of('{}')::text
        ORDER BY number LIMIT 32 FOR UPDATE SKIP LOCKED))
    RETURNING number, body, set_config('synchronous_commit', 'off', true)"""
_DELETE = "DELETE FROM ringfence.outbox"
_RELEASE = "UPDATE ringfence.outbox SET key = split_part(key, ' ', 1)"
_INVALID_TOPIC = f"{receipts.TOPIC}/invalid"
_SET_ASIDE = f"UPDATE ringfence.outbox SET topic = '{_INVALID_TOPIC}'"
# A batch starts no request after this, so that the last one still has most of its reservation.
_BATCH_S = 1.0

Row = tuple[int, str]
"""The number and the body of a receipt."""


def deliver_batch(client: Client, link: Link, realm: Realm) -> bool:
    """Return whether there was a receipt."""
    rows = sorted((number, signed) for number, signed, _ in link.rows(_RESERVE, *realm, receipts.TOPIC))
    last_start = time.monotonic() + _BATCH_S
    sent: list[Row] = []
    invalid: list[Row] = []
    try:
        for row in rows:
            (sent if _send(client, *row) else invalid).append(row)
            if time.monotonic() > last_start:
                break
    finally:
        _change(link, _DELETE, sent)
        _change(link, _SET_ASIDE, invalid)
        _change(link, _RELEASE, rows[len(sent) + len(invalid) :])
    return bool(rows)


def _send(client: Client, number: int, signed: str) -> bool:
    """Return false if the receipt is invalid, so that it would block every later one."""
    try:
        client.add_receipt(receipts.for_cluster(signed))
    except (InvalidRequest, LookupError, ValueError) as error:
        log.error(
            "receipt %d is invalid and was moved to the outbox topic %s: %s", number, _INVALID_TOPIC, error
        )
        return False
    return True


def _change(link: Link, statement: str, rows: list[Row]) -> None:
    # After a restore, the number alone may belong to another receipt.
    if rows:
        numbers, bodies = map(list, zip(*rows, strict=True))
        link.rows(f"{statement} WHERE number = ANY (%s) AND body = ANY (%s)", numbers, bodies)
