"""Finds the function or method behind the callback of a Django URL."""

import inspect
from typing import Any


def view_of(callback: Any, method: str) -> Any:
    if actions := getattr(callback, "actions", None):  # A ViewSet maps methods to its own names.
        name = actions.get(method, "")
        view = getattr(callback.cls, name, None)
        # The mixin's `partial_update` calls `update`.
        is_inherited = name == "partial_update" and getattr(view, "__module__", "") == "rest_framework.mixins"
        return callback.cls.update if is_inherited else view
    view = getattr(getattr(callback, "view_class", None), method, callback)
    if (
        getattr(view, "__module__", "") == "rest_framework.decorators"
    ):  # `api_view` keeps its function in a closure.
        return inspect.getclosurevars(view).nonlocals.get("func")
    return view
