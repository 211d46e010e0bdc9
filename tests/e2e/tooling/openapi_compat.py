"""Finds the changes between two OpenAPI 3.1 documents that can break an existing client.

Valid requests must stay valid. Responses must stay valid under the old schema and keep their fields.
A change to a schema keyword without a rule here counts as breaking.
"""

import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from typing import Any

Json = dict[str, Any]

METHODS = {"get", "put", "post", "delete", "patch", "head", "options", "trace"}
ANNOTATIONS = {"description", "summary", "title", "example", "examples", "deprecated"}
LOWER_BOUNDS = {"minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"}
UPPER_BOUNDS = {"maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"}
SUBSCHEMAS = {"items", "additionalProperties", "propertyNames"}


def breaking_changes(old: Json, new: Json, extensible: Collection[str] = ()) -> list[str]:
    """List the breaking changes. Schemas named in `extensible` may gain enum values and variants."""
    requests = _Comparison(old, new, extensible, is_request=True)
    responses = replace(requests, is_request=False)
    operations = _operations(new)
    changes: list[str] = []
    for route, before in _operations(old).items():
        if (after := operations.get(route)) is None:
            changes.append(f"{route}: route removed")
            continue
        if before.get("operationId") != after.get("operationId"):
            changes.append(f"{route}: operationId changed")
        changes += _access(route, before, after)
        changes += requests.parts(route, _inputs(old, before), _inputs(new, after))
        changes += responses.parts(route, _outputs(old, before), _outputs(new, after))
        changes += _new_outcomes(route, before, after, old["components"]["schemas"]["ErrorCode"]["enum"])
    schemes = new["components"].get("securitySchemes", {})
    for name, scheme in old["components"].get("securitySchemes", {}).items():
        if _without(scheme, ANNOTATIONS) != _without(schemes.get(name, {}), ANNOTATIONS):
            changes.append(f"security scheme {name}: changed")
    return sorted(set(changes))


def _without(value: Json, keys: Collection[str]) -> Json:
    return {key: item for key, item in value.items() if key not in keys}


def _resolve(document: Json, value: Json) -> Json:
    if "$ref" not in value:
        return value
    target = document
    for key in value["$ref"].removeprefix("#/").split("/"):
        target = target[key]
    return _resolve(document, target) | _without(value, {"$ref"})


def _operations(document: Json) -> dict[str, Json]:
    return {
        f"{method.upper()} {path}": {
            "security": document.get("security"),
            **item[method],
            "parameters": item.get("parameters", []) + item[method].get("parameters", []),
        }
        for path, item in document["paths"].items()
        for method in item.keys() & METHODS
    }


def _access(route: str, old: Json, new: Json) -> Iterator[str]:
    before, after = old["security"] or [{}], new["security"] or [{}]
    if {} not in after and any(option not in after for option in before):
        yield f"{route}: authentication changed"
    for role in set(old.get("x-roles", [])) - set(new.get("x-roles", [])):
        yield f"{route}: role {role} removed"


def _new_outcomes(route: str, old: Json, new: Json, known_codes: list[str]) -> Iterator[str]:
    for status, response in new["responses"].items():
        if status[0] in "123" and status not in old["responses"]:
            yield f"{route}: new status {status}"
        for code in set(response.get("x-errors", [])) - set(known_codes):
            yield f"{route} {status} error {code}: unknown to old clients"


def _inputs(document: Json, operation: Json) -> dict[str, Json]:
    parameters = (_resolve(document, parameter) for parameter in operation["parameters"])
    parts = {f"{parameter['in']} {parameter['name']}": parameter for parameter in parameters}
    if "requestBody" in operation:
        parts["body"] = _resolve(document, operation["requestBody"])
    return parts


def _outputs(document: Json, operation: Json) -> dict[str, Json]:
    parts = {}
    for status, reference in operation["responses"].items():
        response = parts[status] = _resolve(document, reference)
        for name, header in response.get("headers", {}).items():
            parts[f"{status} header {name.lower()}"] = _resolve(document, header)
        for code in response.get("x-errors", []):
            parts[f"{status} error {code}"] = {}
    return parts


def _variants(document: Json, schema: Json | bool) -> list[Json]:
    """Flatten references, combinators and type lists into a list of alternatives."""
    if isinstance(schema, bool):
        return [{}] if schema else []
    schema = _without(_resolve(document, schema), ANNOTATIONS)
    base = _without(schema, {"allOf", "oneOf", "anyOf"})
    variants = [base | {"type": t} for t in base["type"]] if isinstance(base.get("type"), list) else [base]
    unions = [[part] for part in schema.get("allOf", [])]
    unions += [schema[keyword] for keyword in ("oneOf", "anyOf") if keyword in schema]
    for union in unions:
        options = [option for member in union for option in _variants(document, member)]
        variants = [_merge(variant, option) for variant in variants for option in options]
    return variants


def _merge(left: Json, right: Json) -> Json:
    merged = left | right
    for key in left.keys() & right.keys():
        if key == "required":
            merged[key] = left[key] + right[key]
        elif key == "properties":
            shared = left[key].keys() & right[key].keys()
            both = {name: {"allOf": [left[key][name], right[key][name]]} for name in shared}
            merged[key] = left[key] | right[key] | both
        elif left[key] != right[key]:
            # No rule covers this key, so a change to either value is reported.
            merged[f"combined {key}"] = [left[key], right[key]]
    return merged


@dataclass(frozen=True)
class _Comparison:
    old: Json
    new: Json
    extensible: Collection[str]
    is_request: bool
    # Pairs of schemas being compared further up the stack, to terminate on recursive schemas.
    ancestors: tuple[tuple[object, object], ...] = ()
    # Top-level pairs found compatible. Every error response repeats the same large schema.
    compatible: set[str] = field(default_factory=set)

    def parts(self, at: str, old: dict[str, Json], new: dict[str, Json]) -> Iterator[str]:
        """Compare parameters, bodies, responses, headers, media types or fields by name."""
        for name in old.keys() - new.keys():
            yield f"{at} {name}: removed"
        for name, after in new.items():
            before, here = old.get(name, {}), f"{at} {name}"
            if self.is_request and after.get("required") and not before.get("required"):
                yield f"{here}: now required"
            if not self.is_request and before.get("required") and not after.get("required"):
                yield f"{here}: now optional"
            if name in old:
                if any(before.get(key) != after.get(key) for key in ("style", "explode")):
                    yield f"{here}: serialisation changed"
                yield from self.schemas(here, before.get("schema", True), after.get("schema", True))
                yield from self.parts(here, before.get("content", {}), after.get("content", {}))

    def schemas(self, at: str, old: Json | bool, new: Json | bool) -> Iterator[str]:
        key = repr((self.is_request, old, new))
        if key in self.compatible or (old, new) in self.ancestors:
            return
        changes = list(self.unions(at, old, new))
        if not changes and not self.ancestors:
            self.compatible.add(key)
        yield from changes

    def unions(self, at: str, old: Json | bool, new: Json | bool) -> Iterator[str]:
        """Check that each variant the sender may produce matches one that the receiver accepts."""
        inner = replace(self, ancestors=(*self.ancestors, (old, new)))
        before, after = _variants(self.old, old), _variants(self.new, new)
        may_grow = _name(old) in self.extensible
        if self.is_request or may_grow:
            candidates = [[(b, a) for a in after] for b in before]
            if not self.is_request and {a.get("type") for a in after} - {b.get("type") for b in before}:
                yield f"{at}: type changed"
        else:
            candidates = [[(b, a) for b in before] for a in after]
        for pairs in candidates:
            same_type = [pair for pair in pairs if self.permits("type", *pair)]
            results = (list(inner.variants(at, b, a, may_grow)) for b, a in same_type)
            yield from min(results, key=len, default=[f"{at}: type changed"])

    def variants(self, at: str, old: Json, new: Json, may_grow: bool) -> Iterator[str]:
        yield from self.parts(at, _fields(old), _fields(new))
        if not self.is_request and old.get("additionalProperties") is False:
            for name in _fields(new).keys() - _fields(old).keys():
                yield f"{at} {name}: added to a closed object"
        for keyword in (old.keys() | new.keys()) - {"properties", "required"}:
            if keyword in SUBSCHEMAS:
                yield from self.schemas(f"{at} {keyword}", old.get(keyword, True), new.get(keyword, True))
                continue
            rules = replace(self, is_request=True) if may_grow and keyword == "enum" else self
            if not rules.permits(keyword, old, new):
                yield f"{at}: {keyword} changed from {old.get(keyword)} to {new.get(keyword)}"

    def permits(self, keyword: str, old: Json, new: Json) -> bool:
        sent, accepted = (old, new) if self.is_request else (new, old)
        if keyword in LOWER_BOUNDS:
            return bool(sent.get(keyword, -math.inf) >= accepted.get(keyword, -math.inf))
        if keyword in UPPER_BOUNDS:
            return bool(sent.get(keyword, math.inf) <= accepted.get(keyword, math.inf))
        if keyword in {"type", "enum", "pattern", "format"} and keyword not in accepted:
            return True
        if keyword == "enum":
            return keyword in sent and all(value in accepted[keyword] for value in sent[keyword])
        return sent.get(keyword) == accepted.get(keyword)


def _fields(schema: Json) -> dict[str, Json]:
    properties, required = schema.get("properties", {}), schema.get("required", [])
    return {
        f".{name}": {"schema": properties.get(name, True), "required": name in required}
        for name in {*properties, *required}
    }


def _name(schema: Json | bool) -> str:
    """Return the name of the component that a possibly nullable schema refers to."""
    if isinstance(schema, bool):
        return ""
    members = [member for member in schema.get("oneOf", [schema]) if member.get("type") != "null"]
    return str(members[0].get("$ref", "")).rpartition("/")[2] if len(members) == 1 else ""
