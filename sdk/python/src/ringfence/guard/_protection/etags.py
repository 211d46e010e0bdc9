"""The ETags of reads from protected tables.

The version is read when the request arrives. If it were read in the handler, middleware could already have
loaded an older row, and the caller could then overwrite a change that it has not seen.
"""

import functools
import types
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

from ..._common.log import guard_log as log
from ...names import resource_id
from .._common.messages import version_headers
from .positions import DirectRead

if TYPE_CHECKING:
    from .._guard import Guard

Handler = TypeVar("Handler", bound=Callable[..., Any])

VERSION = "SELECT ringfence.version(%s)"
# The key in an ASGI scope or WSGI environment for the version that was read on arrival.
ARRIVAL_VERSION = "ringfence.arrival_version"
_READ = "x_ringfence_read"


@dataclass(frozen=True)
class TaggedRead:
    resource: str
    read_version: Callable[[str], int | None]
    source: Any
    """The guard, or in Django the database's alias."""
    is_direct: bool
    has_etag: bool = True

    is_used: ClassVar[bool] = False
    """Whether any view has an ETag. Other applications are spared routing each request twice."""

    def attach(self, view: Callable[..., Any]) -> None:
        vars(view)[_READ] = self
        TaggedRead.is_used |= self.has_etag

    def direct(self, params: Mapping[str, Any], query: str | bytes) -> DirectRead | None:
        """Return the direct read that a GET asks for, if any. A query could select only some fields."""
        if not self.is_direct or query:
            return None
        try:
            return DirectRead(resource_id(self.resource.format_map(params)), self.read_version)
        except (LookupError, ValueError) as error:
            log.warning("failed to fill in %s, so its read is not direct: %r", self.resource, error)
            return None

    def headers(self, params: Mapping[str, Any]) -> dict[str, str]:
        """Read the version. Without one, an agent cannot write, but a person can still read. Blocks."""
        if not self.has_etag:
            return {}
        try:
            resource = resource_id(self.resource.format_map(params))
            version = self.read_version(resource)
        except Exception as error:
            log.warning("failed to read the version of %s, so its read has no ETag: %r", self.resource, error)
            return {}
        return {} if version is None else version_headers(version, resource)


def read_of(view: object) -> TaggedRead | None:
    return getattr(view, _READ, None)


def etag(guard: "Guard", resource: str, *, direct: bool = False) -> Callable[[Handler], Handler]:
    """Add the version of a protected resource to a successful read. Put this below the route's decorator.

    `resource` is a format string over the path parameters. The application must call `install`.
    `direct` declares that the route shows all of the resource, which then gets its own read position.
    """
    guard._services.uses_positions |= direct

    def read_version(name: str) -> int | None:
        return cast(int | None, guard._readers.rows(VERSION, name)[0][0])

    def decorate(handler: Handler) -> Handler:
        # Views of other resources may inherit the same method, so only a copy is marked.
        view = types.FunctionType(
            handler.__code__, handler.__globals__, None, handler.__defaults__, handler.__closure__
        )
        view.__kwdefaults__ = handler.__kwdefaults__
        TaggedRead(resource, read_version, guard, direct).attach(functools.update_wrapper(view, handler))
        return cast(Handler, view)

    return decorate
