"""Replaces attributes of one object, such as the `commit` method of a handler's session, for a while."""

from collections.abc import Iterator
from contextlib import contextmanager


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
