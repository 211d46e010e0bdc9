"""Expands the fragments and variables of a GraphQL mutation, as a server would."""

import json
from collections.abc import Iterable
from typing import Any

import graphql
from graphql import language as ast

from .._common.credentials import is_credential_name
from .._common.rejection import Json, Rejection
from .envelopes import invalid

_MAX_TOKENS = 50_000
_MAX_SELECTIONS = 10_000
_MAX_DEPTH = 64
_MAX_EXPANDED_BYTES = 4 << 20
_MISSING = object()


def parse(query: str, name: str | None) -> tuple[ast.DocumentNode, ast.OperationDefinitionNode]:
    """Return a document, and the operation that a server would execute."""
    try:
        document = graphql.parse(query, no_location=True, max_tokens=_MAX_TOKENS)
    except (graphql.GraphQLError, RecursionError) as error:
        # The parser's message can quote a credential.
        at = next(iter(getattr(error, "locations", None) or ()), None)
        place = f" at line {at.line}, column {at.column}" if at else ""
        raise invalid(f"the query is invalid or too long{place}; correct it", "query") from None

    operations = [each for each in document.definitions if isinstance(each, ast.OperationDefinitionNode)]
    matches = [each for each in operations if not name or (each.name and each.name.value == name)]
    if len(matches) != 1:
        raise invalid(f"{len(matches)} operations match; name one in `operationName`", "operationName")
    return document, matches[0]


def _by_name(pairs: Iterable[tuple[ast.NameNode, Any]]) -> Json:
    """Servers differ in which of two equal names they use."""
    found: Json = {}
    for name, node in pairs:
        if name.value in found:
            raise invalid(f"the query repeats the name {name.value[:100]!r}; use it once", "query")
        found[name.value] = node
    return found


def _too_large() -> Rejection:
    detail = "the mutation is too large once its fragments and variables are expanded; select fewer fields"
    return Rejection("limit_exceeded", detail, field="query")


class Mutation:
    """The only root field of a mutation, its arguments, and everything else that the server executes."""

    def __init__(
        self, document: ast.DocumentNode, operation: ast.OperationDefinitionNode, variables: Json
    ) -> None:
        definitions = (each for each in document.definitions if isinstance(each, ast.FragmentDefinitionNode))
        self._fragments = _by_name((each.name, each) for each in definitions)
        self._roots: list[tuple[str, Json]] = []
        self._words: list[str] = []
        self._further_arguments: list[Json] = []
        self._open_fragments: set[str] = set()
        self._selections = self._size = 0
        self._variables: dict[str, tuple[Any, int]] = {}
        self.selects_credential = False

        self._read_variables(operation, variables)
        self._add_directives(operation.directives)
        self._add_selections(operation.selection_set, is_root=True, depth=1)
        if len(self._roots) != 1:
            raise invalid(f"the request has {len(self._roots)} mutations; send one in each request", "query")
        self.name, self.arguments = self._roots[0]

    @property
    def selection(self) -> Json:
        """The arguments are apart from the text, so that the credentials among them can be hidden."""
        fields = {"fields": " ".join(self._words)}
        return fields | {"arguments": self._further_arguments} if self._further_arguments else fields

    def _read_variables(self, operation: ast.OperationDefinitionNode, sent: Json) -> None:
        definitions = _by_name((each.variable.name, each) for each in operation.variable_definitions or ())
        for name, definition in definitions.items():
            if definition.directives:
                raise invalid("the guard cannot check a directive on a variable; remove it", "query")
            if name in sent or definition.default_value:
                value = sent[name] if name in sent else self._value(definition.default_value)
                self._variables[name] = value, len(json.dumps(value))

    def _add(self, *words: str) -> None:
        self._count(sum(map(len, words)))
        self._words += words

    def _count(self, size: int) -> None:
        self._size += size
        if self._size > _MAX_EXPANDED_BYTES:
            raise _too_large()

    def _add_selections(self, selections: ast.SelectionSetNode, is_root: bool, depth: int) -> None:
        self._selections += len(selections.selections)
        if depth > _MAX_DEPTH or self._selections > _MAX_SELECTIONS:
            raise _too_large()

        self._add("{")
        for node in selections.selections:
            if isinstance(node, ast.FieldNode):
                self._add_field(node, is_root, depth)
            elif isinstance(node, ast.FragmentSpreadNode):
                self._add_spread(node, is_root, depth)
            else:
                self._add_fragment(node, (), is_root, depth)
        self._add("}")

    def _add_field(self, field: ast.FieldNode, is_root: bool, depth: int) -> None:
        name = field.name.value
        self.selects_credential |= is_credential_name(name)
        if field.alias:
            self._add(f"{field.alias.value}:")
        if is_root and name != "__typename":
            self._roots.append((name, self._members(field.arguments)))
            self._add(name)
        else:
            self._add(name + self._placeholder(field.arguments))

        self._add_directives(field.directives)
        if field.selection_set:
            self._add_selections(field.selection_set, is_root=False, depth=depth + 1)

    def _add_spread(self, spread: ast.FragmentSpreadNode, is_root: bool, depth: int) -> None:
        name = spread.name.value
        if name not in self._fragments or name in self._open_fragments:
            raise invalid(f"the fragment {name[:100]!r} is missing or includes itself; correct it", "query")
        self._open_fragments.add(name)
        self._add_fragment(self._fragments[name], spread.directives or (), is_root, depth)
        self._open_fragments.remove(name)

    def _add_fragment(self, fragment: Any, directives: Iterable[Any], is_root: bool, depth: int) -> None:
        self._add("...", *(("on", fragment.type_condition.name.value) if fragment.type_condition else ()))
        self._add_directives([*directives, *(fragment.directives or ())])
        self._add_selections(fragment.selection_set, is_root, depth + 1)

    def _add_directives(self, directives: Iterable[ast.DirectiveNode] | None) -> None:
        for directive in directives or ():
            self._add(f"@{directive.name.value}{self._placeholder(directive.arguments)}")

    def _placeholder(self, arguments: Iterable[Any] | None) -> str:
        if not arguments:
            return ""
        self._further_arguments.append(self._members(arguments))
        return f"(${len(self._further_arguments)})"

    def _members(self, nodes: Iterable[Any] | None) -> Json:
        members = _by_name((node.name, self._value(node.value)) for node in nodes or ())
        self._count(sum(map(len, members)))
        return {name: value for name, value in members.items() if value is not _MISSING}

    def _value(self, node: Any) -> Any:
        if isinstance(node, ast.VariableNode):
            value, size = self._variables.get(node.name.value, (_MISSING, 1))
            self._count(size)
            return value

        self._count(len(str(getattr(node, "value", ""))) + 1)
        if isinstance(node, ast.ObjectValueNode):
            return self._members(node.fields)
        if isinstance(node, ast.ListValueNode):
            return [None if item is _MISSING else item for item in map(self._value, node.values)]
        if isinstance(node, ast.IntValueNode | ast.FloatValueNode):
            return json.loads(node.value)
        return getattr(node, "value", None)
