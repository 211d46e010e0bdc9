"""The versions that a conversation has read, from its receipts. This module does no I/O."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from .._common import receipts as _receipts
from .._common.calls import short_hash

MAX_PINNED_RESOURCES = 15


@dataclass(frozen=True)
class Read:
    """If the service has no guard, `resource` is the path and `version` is the ETag."""

    resource: str
    path: str
    version: str
    is_reported: bool = False


def oldest(versions: Iterable[str]) -> str:
    """Compare decimal numbers as text, so that a resource's only version can also be an ETag."""
    return min(versions, key=lambda version: (len(version), version))


def tag(*parts: object) -> str:
    return short_hash(*parts)[:6]


def subjects_at(url: str) -> set[str]:
    """Return the digests by which a write to a URL without a query is known, whatever its method."""
    return {tag(f"{method} {url}") for method in ("POST", "PUT", "PATCH", "DELETE")}


class Versions:
    """The latest read of each path, in the order of reading."""

    def __init__(self, receipts: Iterable[str] = ()) -> None:
        self._reads: dict[tuple[str, str], Read] = {}
        self._tools: dict[str, str] = {}
        self.apply(receipts)

    @property
    def reads(self) -> list[Read]:
        return list(self._reads.values())

    def apply(self, receipts: Iterable[str]) -> None:
        for receipt in receipts:
            match _receipts.fields_of(receipt):
                case [_receipts.READ | _receipts.REPORTED as kind, resource, path, version]:
                    self._add(Read(resource or path, path, version, kind == _receipts.REPORTED))
                case [_receipts.TOOL, path, tool]:
                    self._tools[path] = tool
                case [_receipts.GONE, path]:
                    self.forget([each for each in self.reads if each.path == path])
                case [_receipts.ADVANCE, resource, before, after]:
                    for read in self.of(resource):
                        if read.version == before:
                            self._reads[resource, read.path] = replace(read, version=after)

    def _add(self, read: Read) -> None:
        # The model still has the content of its own read, whatever another agent has seen since.
        earlier = self._reads.get((read.resource, read.path))
        if read.is_reported and earlier and not earlier.is_reported:
            return
        self._reads.pop((read.resource, read.path), None)
        self._reads[read.resource, read.path] = read

    def forget(self, reads: Collection[Read]) -> None:
        self._reads = {key: read for key, read in self._reads.items() if read not in reads}

    def of(self, resource: str) -> list[Read]:
        return [each for each in self.reads if each.resource == resource]

    def tools_of(self, resource: str) -> list[str]:
        """Return the tools that have read a resource, or none unless every path has a known one."""
        tools = {self._tools.get(tag(each.path), "") for each in self.of(resource)}
        return sorted(tools) if all(tools) else []

    def version_of(self, resource: str) -> str | None:
        """A write can build on any path of its resource, so the oldest one counts."""
        versions = [each.version for each in self.of(resource)]
        return oldest(versions) if versions else None

    def recent_resources(self, limit: int | None = None) -> list[str]:
        return list(dict.fromkeys(each.resource for each in reversed(self.reads)))[:limit]

    def report(self, max_resources: int | None = None) -> list[str]:
        """Return the receipts that pass these reads on. A resource has all of its paths, or none."""
        resources = set(self.recent_resources(max_resources))
        return [
            _receipts.receipt_of(_receipts.REPORTED, each.resource, each.path, each.version)
            for each in self.reads
            if each.resource in resources
        ]

    def _tags(self) -> dict[str, str]:
        return {resource: tag(resource, self.version_of(resource)) for resource in self.recent_resources()}

    def pin(self) -> tuple[str, ...]:
        """Return a digest of all versions, and one of each recent version."""
        tags = list(self._tags().values())
        return (tag(sorted(tags)), *tags[:MAX_PINNED_RESOURCES]) if tags else ()

    def changed_since(self, pin: Collection[str]) -> set[str]:
        """Return the resources that a pin does not show to be at the same version."""
        tags = self._tags()
        if not pin or tag(sorted(tags.values())) in pin:
            return set()
        return {resource for resource, each in tags.items() if each not in pin}
