"""Renders an SDK's API as one page, which describes each declaration once and links to it elsewhere."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator

from ..markdown import table
from .model import Item, Sdk

PRIVATE_TYPES = """\
Signatures on this page use these types, but you cannot import them by name."""
SAME_MEMBERS = "These members are the same as in"
ASYNC_FORMS = "These methods are the asyncio forms of those in"
MIN_SHARED_WORDS = 20


def render(sdk: Sdk, introduction: str) -> Iterator[str]:
    page = _Page(sdk)
    yield introduction
    yield "\n".join(f"- [`{module.name}`](#{page.anchors[id(module)]})" for module in sdk.modules)
    for module in sdk.modules:
        yield f"## `{module.name}`"
        if module.doc:
            yield _linked(module.doc)
        items = page.described(module.items)
        if len(items) > 3:
            yield table(["Name", "Summary"], ([page.link(i), _sentence(i.summary)] for i in items))
        if others := [item for item in _sorted(module.items) if page.home(item) is not item]:
            yield f"This module also exports {page.links(others)}."
        for item in items:
            yield from page.section(item)
    if sdk.private_types:
        yield from ("## Other types", PRIVATE_TYPES)
        for item in page.described(sdk.private_types):
            yield from page.section(item)


class _Page:
    """Decides where each declaration is described, and under which heading."""

    def __init__(self, sdk: Sdk) -> None:
        self._language = sdk.language
        self._homes: dict[str, Item] = {}
        self._owners: dict[int, Item] = {}
        self._titles: dict[int, str] = {}
        self._details: dict[str, Item] = {}
        self._slugs: Counter[str] = Counter()
        self.anchors: dict[int, str] = {}

        exports = [*(i for module in sdk.modules for i in _sorted(module.items)), *sdk.private_types]
        # Two private modules may define the same alias.
        aliases = {item.code: item for item in sdk.private_types if not item.members}
        for item in exports:
            self._homes.setdefault(item.origin, aliases.get(item.code, item))
        items = [item for item in exports if self.home(item) is item]
        members = [(member, item) for item in items for member in item.members]
        # A member belongs to the type that declares it, or else to the first that inherits it.
        for member, item in sorted(members, key=lambda pair: pair[0].inherited):
            self._homes.setdefault(member.origin, member)
            self._owners[id(member)] = item

        names = Counter(item.name for item in items)
        for module in sdk.modules:
            self._add_heading(module, module.name)
            for item in self.described(module.items):
                qualifier = f" in `{module.name}`" if names[item.name] > 1 else ""
                self._add_headings(item, qualifier)
        for item in self.described(sdk.private_types):
            self._add_headings(item, "")

    def _add_headings(self, item: Item, qualifier: str) -> None:
        self._add_heading(item, f"`{item.name}`{qualifier}")
        for member in item.members:
            if member.code and self.home(member) is member:
                self._add_heading(member, f"`{item.name}.{member.name}`{qualifier}")
            else:
                self.anchors[id(member)] = self.anchors[id(item)]

    def _add_heading(self, subject: object, title: str) -> None:
        """Record a heading, in page order, with the anchor that GitHub gives it."""
        slug = re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")
        self._titles[id(subject)] = title
        self.anchors[id(subject)] = f"{slug}-{self._slugs[slug]}" if self._slugs[slug] else slug
        self._slugs[slug] += 1

    def home(self, item: Item) -> Item:
        return self._homes[item.origin]

    def described(self, items: Iterable[Item]) -> list[Item]:
        return [item for item in _sorted(items) if self.home(item) is item]

    def link(self, item: Item) -> str:
        return f"[`{item.name}`](#{self.anchors[id(self.home(item))]})"

    def links(self, items: Iterable[Item]) -> str:
        return ", ".join(map(self.link, items))

    def section(self, item: Item) -> Iterator[str]:
        # An inherited field is repeated only if a type argument has changed its type.
        fields = [
            m for m in item.members if not m.code and (self.home(m) is m or self.home(m).type != m.type)
        ]
        yield from self._declaration("###", item, item, fields)
        shared = defaultdict(list)
        # The declaration of an error already links to its base.
        for member in () if item.is_error else item.members:
            if (home := self.home(member)) is not member and member not in fields:
                form = ASYNC_FORMS if member.asynchronous > home.asynchronous else SAME_MEMBERS
                shared[form, self.link(self._owners[id(home)])].append(member)
        for (form, owner), members in shared.items():
            yield f"{form} {owner}: {self.links(members)}."
        for method in item.members:
            if method.code and self.home(method) is method:
                yield from self._declaration("####", method, item, [])

    def _description(self, item: Item) -> Iterator[str]:
        """Yield an item's text, with a link in place of details that an earlier item has word for word."""
        summary, _, details = item.doc.partition("\n\n")
        first = self._details.setdefault(details, item)
        if first is item or len(details.split()) < MIN_SHARED_WORDS:
            yield _linked(item.doc)
        else:
            yield _linked(summary)
            yield f"The details are as for [{self._titles[id(first)]}](#{self.anchors[id(first)]})."

    def _declaration(self, level: str, item: Item, owner: Item, fields: list[Item]) -> Iterator[str]:
        yield f"{level} {self._titles[id(item)]}"
        yield f"```{self._language}\n{item.code}\n```"
        if item.doc:
            yield from self._description(item)
        if fields:
            yield _fields(fields)
        origins = dict.fromkeys(origin for each in (item, *fields) for origin in each.references)
        if types := [self._homes[o] for o in origins if o in self._homes and o != owner.origin]:
            yield f"Types: {self.links(types)}."


def _sorted(items: Iterable[Item]) -> list[Item]:
    """Sort by name, with errors last and `AsyncX` after `X`."""
    return sorted(items, key=lambda i: (i.is_error, i.name.removeprefix("Async").lower(), len(i.name)))


def _linked(doc: str) -> str:
    """Turn the path of a page in the manual into a link."""
    return re.sub(r"(?<=\s)docs/([\w/-]+\.md(?:#[\w-]+)?)", r"[\1](../\1)", doc)


def _sentence(text: str) -> str:
    return re.split(r"(?<=\.) (?=[A-Z`])", text, maxsplit=1)[0]


def _fields(fields: list[Item]) -> str:
    columns = {
        "Field": [f"`{field.name}`" for field in fields],
        "Type": [field.type and f"`{field.type}`" for field in fields],
        "Default": [field.default for field in fields],
        "Description": [" ".join(field.doc.split()) for field in fields],
    }
    used = {name: cells for name, cells in columns.items() if any(cells)}
    return table(list(used), zip(*used.values(), strict=True))
