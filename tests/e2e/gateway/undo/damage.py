"""Finds the damage of an undo from the objects before and after it. It knows nothing of the plan."""

import json
import re
from typing import Any

# The `spec` and `data` of each object, by `PLURAL/NAME`.
World = dict[str, dict[str, Any]]
# Starts each piece of content that is not the bad run's own.
KEPT = "kept-"


def _contents(world: World) -> set[str]:
    return set(re.findall(rf"{KEPT}[\w-]+", json.dumps(world)))


def _dangling(world: World) -> set[str]:
    templates = {
        address: it["spec"]["template"] for address, it in world.items() if "template" in it.get("spec", {})
    }
    labels = [template["metadata"]["labels"] for template in templates.values()]
    found = {
        f"{address} selects nothing"
        for address, each in world.items()
        if address.startswith("services/") and each["spec"]["selector"] not in labels
    }

    for address, template in templates.items():
        for source in template["spec"]["containers"][0].get("envFrom", []):
            [(field, reference)] = source.items()
            target = f"{field.removesuffix('Ref').lower()}s/{reference['name']}"
            if target not in world:
                found.add(f"{address} lacks {target}")
    return found


def damage(before: World, after: World) -> set[str]:
    destroyed = {f"{content} is destroyed" for content in _contents(before) - _contents(after)}
    return destroyed | (_dangling(after) - _dangling(before))
