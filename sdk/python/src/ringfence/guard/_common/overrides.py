"""Replaces attributes of one object, such as the `commit` method of a handler's session, for a while.

The patches themselves are in one module per library, such as `psycopg_patches`.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from ..._common.log import guard_log as log
from ...errors import ConfigurationError


def require_names(library: str, target: object, *names: str) -> None:
    """Fail if a library has dropped a name, because a patch of that name would silently check nothing."""
    owner = getattr(target, "__name__", type(target).__name__)
    if missing := [f"`{owner}.{name}`" for name in names if not hasattr(target, name)]:
        raise ConfigurationError(
            f"this version of {library} lacks {', '.join(missing)}, which the guard needs; "
            f"upgrade ringfence, or install an earlier {library}"
        )
    log.debug("%s has the names that the guard needs in %s", library, owner)


@contextmanager
def overridden(target: object, **attributes: object) -> Iterator[None]:
    own = vars(target)
    earlier = {name: own[name] for name in attributes if name in own}
    own.update(attributes)
    try:
        yield
    finally:
        for name in attributes.keys() - earlier.keys():
            del own[name]
        own.update(earlier)
