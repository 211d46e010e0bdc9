"""The slots that `ringfence op import` has taken from the intent stores of earlier releases.

A store has only a digest of each command. So the imported operation has the slot's key but a command of its
own, which holds that digest, and every claim of the slot conflicts with it.
"""

from .._common.types import Json
from .._transport.operations import find
from .._transport.session import Session
from ..errors import Error
from .intent import Intent, derive_key

ACTION = "import_slot"


def is_imported(operation: Json) -> bool:
    return bool(operation["action"] == ACTION)


def is_imported_call(operation: Json, intent: Intent) -> bool:
    return bool((operation.get("command") or {}).get("digest") == intent.fingerprint(""))


async def first_key(session: Session, intent: Intent) -> str:
    """Return the key of a slot. A store has `Color.RED` in a slot's name where today's name has `red`."""
    action = intent.request["action"]
    if intent.stored_slot not in (None, intent.slot):
        key = derive_key(action, str(intent.stored_slot))
        try:
            if (found := await find(session, key)) and is_imported(found):
                return key
        except Error as error:
            if error.code != "key_retired":
                raise
            return key
    return derive_key(action, intent.slot)
