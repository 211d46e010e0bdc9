"""The slots that `ringfence op import` has taken from the intent stores of earlier releases.

A store has only a digest of each command. So the imported operation has the slot's key but a command of its
own, which holds that digest, and every claim of the slot conflicts with it.
"""

from typing import NoReturn

from .._common.types import Json
from .._transport.operations import find
from .._transport.session import Session
from ..errors import ConfigurationError, Error
from .intent import Intent, derive_key

ACTION = "import_slot"


def store_removed() -> ConfigurationError:
    return ConfigurationError(
        "intent stores were removed, and without its store every slot would run again; stop the program, run "
        "`ringfence op import DIR` with its token, and then remove `store`"
    )


def removed_name(name: str) -> NoReturn:
    if name == "IntentStore":
        raise store_removed()
    raise AttributeError(f"module 'ringfence' has no attribute {name!r}")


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
