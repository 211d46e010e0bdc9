"""Delivers the receipts in the outbox, without holding a transaction during a call to the cluster."""

import json
import secrets
import time

from ... import Client
from ..._common.dual import block
from ..._common.log import guard_log as log
from ...errors import Error, InvalidRequest
from .._common.rejection import Json
from .link import Link, Realm
from .receipts import receipt_in

_MAX_RECEIPTS = 256
# With the last receipt, a batch stays below a node's default limit for a body.
_MAX_BYTES = 128 * 1024
# A lost claim or deletion only sends a receipt twice.
_ASYNCHRONOUS = "set_config('synchronous_commit', 'off', true)"
_CLAIM = f"""
    SELECT messages::text, pending, {_ASYNCHRONOUS} FROM ringfence.claim_messages(
        %s, %s, 'ringfence/receipts', %s, {_MAX_RECEIPTS}, 20000,
        in_order => false, max_bytes => {_MAX_BYTES})"""
_END = f"SELECT ringfence.end_messages(%s, %s::bigint[], %s::bigint[], %s::bigint[]), {_ASYNCHRONOUS}"
# No single receipt is sent after this, so that the last one still has most of its claim.
_BATCH_S = 1.0


class Delivery:
    def __init__(self, client: Client, realm: Realm) -> None:
        self._client = client
        self._realm = realm
        self._claimant = secrets.token_hex(16)

    def deliver_batch(self, link: Link) -> tuple[int, bool]:
        """Return the number of receipts that have left the outbox, and whether it may have others."""
        # The application's connections may not decode JSON, as Django's do not.
        [(listed, pending, _)] = link.rows(_CLAIM, *self._realm, self._claimant)
        messages = json.loads(listed)
        receipts: dict[int, Json] = {}
        is_valid: dict[int, bool] = {}
        for message in messages:
            try:
                receipts[message["number"]] = receipt_in(message)
            except (LookupError, TypeError, ValueError, AttributeError) as error:
                is_valid[message["number"]] = _report(message["number"], error)

        try:
            if receipts:
                self._send(receipts, is_valid)
        finally:
            # Delivered, released and invalid.
            groups = [
                [each["number"] for each in messages if is_valid.get(each["number"]) is outcome]
                for outcome in (True, None, False)
            ]
            if messages:
                link.rows(_END, self._claimant, *groups)
        return len(is_valid), pending == _MAX_RECEIPTS or pending > len(is_valid)

    def _send(self, receipts: dict[int, Json], is_valid: dict[int, bool]) -> None:
        try:
            response = block(
                self._client._session.post("/v1/audit/batch", {"receipts": [*receipts.values()]})
            )
        except Error as error:
            # An older node lacks the route, and an operator can lower the limit for a body.
            if error.status != 404 and error.status != 413 and not isinstance(error, InvalidRequest):
                raise
            return self._send_each(receipts, is_valid)

        problems = {each["index"]: each["detail"] for each in response["rejected"]}
        for index, number in enumerate(receipts):
            is_valid[number] = index not in problems or _report(number, problems[index])

    def _send_each(self, receipts: dict[int, Json], is_valid: dict[int, bool]) -> None:
        last_start = time.monotonic() + _BATCH_S
        for number, receipt in receipts.items():
            try:
                self._client.add_receipt(receipt)
                is_valid[number] = True
            except (InvalidRequest, ValueError) as error:
                is_valid[number] = _report(number, error)
            if time.monotonic() > last_start:
                return


def _report(number: int, problem: object) -> bool:
    """An invalid receipt would be sent forever, so it is set aside. Returns false."""
    log.error(
        "receipt %d is invalid and was moved to the outbox topic ringfence/receipts/invalid: %s",
        number,
        problem,
    )
    return False
