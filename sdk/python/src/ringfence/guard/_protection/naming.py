"""The names that `protect_models` gives to rows, in any ORM."""

import re
from collections.abc import Collection
from dataclasses import dataclass

from ...errors import ConfigurationError

_TEMPLATE = re.compile(r"([^{}]+?)((?:/\{[^{}]+\})+)")


@dataclass(frozen=True)
class Naming:
    """A row's resource is `collection`, followed by its values in the columns `key`."""

    collection: str
    key: tuple[str, ...]
    is_part: bool = False

    @property
    def template(self) -> str:
        return self.collection + "".join(f"/{{{column}}}" for column in self.key)


def parse_template(template: str) -> Naming | None:
    match = _TEMPLATE.fullmatch(template)
    return Naming(match[1], tuple(match[2][2:-1].split("}/{"))) if match else None


def naming_from(label: str, template: str, columns: list[str]) -> Naming:
    """Check an entry of `resources`."""
    naming = parse_template(template)
    if not naming or not {*naming.key} <= {*columns}:
        advice = f"end it with some of the columns {columns}, as in `note/{{id}}`"
        raise cannot_protect(label, f"the template {template!r} is invalid; {advice}")
    return naming


def cannot_protect(label: str, problem: str) -> ConfigurationError:
    return ConfigurationError(f"cannot protect {label}: {problem}, or list the model in `exclude`")


def listed(option: str, labels: Collection[str]) -> Collection[str]:
    if isinstance(labels, str) or not all(isinstance(label, str) for label in labels):
        raise ConfigurationError(f"invalid {option}={labels!r}; pass a list of labels")
    return labels
