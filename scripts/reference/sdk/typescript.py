"""Reads the TypeScript SDK's public API. `typescript.mjs` asks the compiler for it."""

import json
import subprocess
from functools import cache
from pathlib import Path
from typing import Any

from harness import REPOSITORY

from ..markdown import table
from .model import Item, Module, Sdk, signature

INTRODUCTION = """\
# TypeScript API

| You have | Use | Guide |
| --- | --- | --- |
| An unchanged command | `ringfence exec`, which needs no SDK | [Commands](../guides/exec.md) |
| A worker or an agent | A job: [`assignJob`](#clientassignjob), [`take`](#clienttake) and \
[`step`](#takenleasestep) | [Jobs](../guides/typescript-jobs.md#run-a-job) |
| One function | [`once`](#clientonce) | [Run-once functions](../guides/run-once.md#typescript) |
| A service | [`ringfence/guard`](#ringfenceguard), with `protect` | [Guard](../guides/guard-typescript.md) |

This page lists every public module of the `ringfence` package.
The [client guide](../guides/typescript.md) explains how to connect. The cluster's `/openapi.json` describes
the fields of its JSON objects; see the [HTTP API](http-api.md)."""

LABELS = {"returns": "Returns", "throws": "Throws", "deprecated": "Deprecated", "see": "See"}


@cache
def read(package: Path = REPOSITORY / "sdk/typescript") -> Sdk:
    script = Path(__file__).with_suffix(".mjs")
    api = json.loads(subprocess.check_output(["node", script, package]))
    modules = [Module(m["name"], _markdown(m["comments"]), [*map(_item, m["items"])]) for m in api["modules"]]
    return Sdk("ts", modules, [*map(_item, api["privateTypes"])])


def _item(fields: dict[str, Any]) -> Item:
    comments = fields.pop("comments")
    code = (part if isinstance(part, str) else signature(*part) for part in fields.pop("code", []))
    members = [*map(_item, fields.pop("members", []))]
    defaults = [text for comment in comments for tag, _, text in comment["tags"] if tag == "defaultValue"]
    default = defaults[0] if defaults else ""
    return Item(doc=_markdown(comments), code="\n".join(code), members=members, default=default, **fields)


def _markdown(comments: list[dict[str, Any]]) -> str:
    """Join the doc comments of a declaration's overloads."""
    tags = list(dict.fromkeys(tuple(tag) for comment in comments for tag in comment["tags"]))
    blocks = list(dict.fromkeys(comment["text"] for comment in comments))
    blocks += [text for tag, _, text in tags if tag == "remarks"]
    parameters = [(name, text) for tag, name, text in tags if tag in ("param", "typeParam")]
    if parameters:
        rows = ([f"`{name}`", " ".join(text.removeprefix("- ").split())] for name, text in parameters)
        blocks.append(table(["Parameter", "Description"], rows))
    for tag, _, text in tags:
        if tag in LABELS:
            blocks.append(f"**{LABELS[tag]}:** {text}")
        elif tag == "example":
            blocks.append(text if "```" in text else f"```ts\n{text}\n```")
        elif tag not in ("param", "typeParam", "remarks", "defaultValue", "packageDocumentation", "public"):
            raise ValueError(f"cannot render the tag @{tag}")
    return "\n\n".join(filter(None, blocks))
