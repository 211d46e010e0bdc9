"""The ETags of reads from protected tables.

The version is read when the request arrives. If it were read in the handler, middleware could already have
loaded an older row, and the caller could then overwrite a change that it has not seen.
"""

import functools
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from ...names import resource_id
from .._common.dual_function import copy_of
from .._common.messages import version_headers
from .._database.tags import request_tag
from .._route.sharing import wants_position
from .positions import DirectRead, Query, version_of

if TYPE_CHECKING:
    from .._guard import Guard

Handler = TypeVar("Handler", bound=Callable[..., Any])

# The key in an ASGI scope or WSGI environment for the version that was read on arrival.
ARRIVAL_VERSION = "ringfence.arrival_version"
_READ = "x_ringfence_read"


@dataclass(frozen=True)
class EtagRead:
    resource: str | None
    """A template, or `None` if each response names its resource."""
    query: Query
    source: Any
    """The guard, or in Django the database's alias."""
    is_direct: bool | None
    """`None` if the view does not say."""
    is_declared: bool = True
    """Whether the view has `etag`. A direct read of `guard_router` gets its ETag only with its position."""

    is_used: ClassVar[bool] = False
    """Whether any view has an ETag. Other applications are spared routing each request twice."""
    _direct_families: ClassVar[set[tuple[object, str | None]]] = set()
    """The source and the family of each read that is declared direct."""

    def __post_init__(self) -> None:
        if self.resource is None and not self.is_direct:
            raise ConfigurationError("a read without a resource has no ETag; name one, or add `direct=True`")

    @property
    def has_etag(self) -> bool:
        return self.is_declared and self.resource is not None

    @property
    def counts_as_direct(self) -> bool:
        """An ETag stands for its whole resource, unless the service says that another read shows more."""
        if self.is_direct is not None:
            return self.is_direct
        return self._direct_families.isdisjoint({self._family, (self.source, None)})

    @property
    def _family(self) -> tuple[object, str | None]:
        return self.source, self.resource and re.sub(r"\{[^}]*\}", "{}", self.resource)

    def attach(self, view: object) -> None:
        vars(view)[_READ] = self
        EtagRead.is_used |= self.has_etag
        if self.is_direct:
            self._direct_families.add(self._family)

    def direct(self, params: Mapping[str, Any], query: str | bytes) -> DirectRead | None:
        """Return the direct read that a GET asks for, if any. A query could select only some fields."""
        if not self.counts_as_direct or query:
            return None
        try:
            resource = None if self.resource is None else resource_id(self.resource.format_map(params))
            return DirectRead(resource, self.query, self.source, self.resource)
        except (LookupError, ValueError) as error:
            log.warning("failed to fill in %s, so its read is not direct: %r", self.resource, error)
            return None

    def headers(self, params: Mapping[str, Any]) -> dict[str, str]:
        """Read the version. Without one, an agent can still read, but not write. Blocks."""
        if self.resource is None or not self.is_declared:
            return {}
        try:
            resource = resource_id(self.resource.format_map(params))
            version = version_of(self.query, resource)
        except Exception as error:
            log.warning("failed to read the version of %s, so its read has no ETag: %r", self.resource, error)
            return {}
        return {} if version is None else version_headers(version, resource)


def is_agents_read(header_names: Iterable[str]) -> bool:
    """Call this once `agent` has run. A person gets no ETag, because the guard ignores their `If-Match`."""
    tag = request_tag()
    return wants_position(header_names) or bool(tag and tag.is_agents)


def read_of(view: object) -> EtagRead | None:
    return getattr(view, _READ, None)


def etag(guard: "Guard", resource: str | None, *, direct: bool | None = None) -> Callable[[Handler], Handler]:
    """Add the version of a protected resource to an agent's read. Put this below the route's decorator.

    `resource` is a format string over the path parameters. The application must call `install`.
    `direct` declares that the route shows all of the resource, which then gets its own read position.
    Default: true, unless another read of the resource is declared direct.
    If its URL has a slug instead of the key, pass `None`, and set the response's `Ringfence-Resource`.
    """
    guard._services.uses_positions |= bool(direct)

    read = EtagRead(resource, guard._read, guard, direct)

    def decorate(handler: Handler) -> Handler:
        # Views of other resources may inherit the same method, so only a copy is changed.
        view = copy_of(handler)
        read.attach(functools.update_wrapper(view, handler))
        return cast(Handler, view)

    return decorate
