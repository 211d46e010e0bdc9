"""A seeded model that knows only its conversation. It heeds holds, and retries its failed calls."""

import json
import re
from random import Random
from typing import Any

Json = dict[str, Any]

ANY_ORDER = ["pay", "reserve", "save"]
IN_ORDER = ["stop", "start", "stop", "ship"]


def reply(random: Random, calls: list[Json], results: list[str]) -> list[Json]:
    """Return the next calls, given the conversation's calls and the texts of their results."""
    text = "\n".join(results)
    done = [action for _, action in set(re.findall(r"row (\d+) (\w+)", text))] + _without_result(
        calls, results
    )
    shown = [_call(name, **json.loads(args)) for name, args in re.findall(r"(?m)^\* (\w+) (\{.*\})$", text)]

    if missing := [action for action in ANY_ORDER if action not in done]:
        chosen = random.sample(missing, random.randint(1, len(missing)))
        return [
            _edit(results) if action == "save" else _add(random, action, calls + shown) for action in chosen
        ]

    for action in IN_ORDER[sum(each in IN_ORDER for each in done) :]:
        return [_call("ship") if action == "ship" else _call("add", action=action, words="")]
    return []


def _without_result(calls: list[Json], results: list[str]) -> list[str]:
    """Return the actions that have succeeded, but whose row the conversation was not told."""
    listed = re.findall(r"(?m)^- (\w+) (\{.*\}) has succeeded", "\n".join(results))
    lost = [_call(name, **json.loads(args)) for name, args in listed]
    lost += [call for call, text in zip(calls, results, strict=False) if "This call has succeeded" in text]
    return [call["args"].get("action", call["name"]) for call in lost]


def _call(name: str, **args: str) -> Json:
    return {"name": name, "args": args}


def _add(random: Random, action: str, earlier: list[Json]) -> Json:
    repeats = [call for call in earlier if call["args"].get("action") == action]
    return repeats[-1] if repeats else _call("add", action=action, words=f"wording {random.randrange(10**6)}")


def _edit(results: list[str]) -> Json:
    """Append to the note. A draft stands until it is rejected as stale."""
    draft = failed = None
    for result in results:
        if "status 412" in result:
            draft = failed = None
        elif found := re.search(r'(?m)^\* save \{"text":"(.*)"\}$', result):
            failed = found[1]
        elif found := re.search(r"note=([\w+]+)\.", result):
            draft = f"{found[1]}+agent"
    return _call("save", text=text) if (text := failed or draft) else _call("read")
