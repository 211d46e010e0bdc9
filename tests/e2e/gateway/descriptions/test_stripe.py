"""The writes in Stripe's Python library, which is generated from its API description."""

import re
import tomllib

from gateway.presets.github_stripe_support import installed
from harness import REPOSITORY

from .table import Request, assert_table, columns, explain

CALL = re.compile(r'"(post|delete)",\s+(?:url=)?"(/[^"]+)"')
EFFECTS = REPOSITORY / "crates/gateway/src/protocols/stripe/effects.toml"
FORM = {"content-type": "application/x-www-form-urlencoded"}


def writes():
    files = installed("stripe", "lib").glob("*/site-packages/stripe/**/*.py")
    calls = {call for file in files if "params" not in file.parts for call in CALL.findall(file.read_text())}
    for method, template in calls:
        yield method.upper(), re.sub(r"\{\w+\}", "CHILD", re.sub(r"\{\w+\}", "ID", template, count=1))


def form_with_every_effect():
    rows = tomllib.loads(EFFECTS.read_text())["effects"]
    return "&".join({f"{pointer[1:]}=VALUE" for row in rows for pointer in row.get("if_set", [])})


def test_every_write_is_in_the_table(binaries, tmp_path):
    calls = set(writes())

    def plans(body):
        requests = {f"{path} {method}": Request(method, path, body, FORM) for method, path in calls}
        return explain(binaries, tmp_path, "stripe", requests)

    plain, full = plans(""), plans(form_with_every_effect())
    wider = [name for name in plain if columns(plain[name]) != columns(full[name])]
    assert_table("stripe", plain | {f"{name} with parameters": full[name] for name in wider})
