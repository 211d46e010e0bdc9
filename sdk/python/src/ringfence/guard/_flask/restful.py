"""Serializes the result of a Flask-RESTful method before the commit, to store it with the write."""

import inspect
import sys
from typing import Any

import flask
from werkzeug import Response


def represent(view: Any, result: Any) -> Any:
    """Return the response that the extension would make, or `result` if `view` is not its `Resource`."""
    extension = sys.modules.get("flask_restful")
    if not extension or not isinstance(view, extension.Resource) or isinstance(result, Response):
        return result

    data, status, headers = extension.unpack(result)
    if media_type := flask.request.accept_mimetypes.best_match(view.representations or ()):
        response = view.representations[media_type](data, status, headers)
        response.content_type = media_type
        return response

    # A resource refers to its `Api` only through this closure.
    api = inspect.getclosurevars(view.mediatypes).nonlocals["self"]
    return api.make_response(data, status, headers=headers)
