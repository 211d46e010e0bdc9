"""Delivers the receipts in the outbox, without holding a transaction during a call to the cluster."""

from ... import Client
from ..._common.log import guard_log as log
from ...errors import InvalidRequest
from . import receipts
from .link import Link, Realm

# A deadline after the key reserves the receipt for 20 s, so that other processes do not send it too.
_RESERVE = """
    UPDATE ringfence.outbox SET key = split_part(key, ' ', 1) || ' ' || (ringfence.now_of('{}') + 20000)
    WHERE number = (
        SELECT number FROM ringfence.outbox WHERE cluster = %s AND tenant = %s AND topic = %s
            AND split_part(key, ' ', 2) < ringfence.now_of('{}')::text
        ORDER BY number LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING number, body, set_config('synchronous_commit', 'off', true)"""
# After a restore, the number alone may belong to another receipt.
_ROW = "number = %s AND body = %s"


def deliver_next(client: Client, link: Link, realm: Realm) -> bool:
    """Return whether there was a receipt."""
    rows = link.rows(_RESERVE, *realm, receipts.TOPIC)
    for number, signed, _ in rows:
        _send(client, link, number, signed)
    return bool(rows)


def _send(client: Client, link: Link, number: int, signed: str) -> None:
    try:
        client.add_receipt(receipts.for_cluster(signed))
    except (InvalidRequest, LookupError, ValueError) as error:
        # It would block every later receipt.
        topic = f"{receipts.TOPIC}/invalid"
        log.error("receipt %d is invalid and was moved to the outbox topic %s: %s", number, topic, error)
        link.rows(f"UPDATE ringfence.outbox SET topic = %s WHERE {_ROW}", topic, number, signed)
    except Exception:
        link.rows(f"UPDATE ringfence.outbox SET key = split_part(key, ' ', 1) WHERE {_ROW}", number, signed)
        raise
    else:
        link.rows(f"DELETE FROM ringfence.outbox WHERE {_ROW}", number, signed)
