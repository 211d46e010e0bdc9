"""The Flask decorator keeps Flask's behaviour."""

import io

import psycopg
import pytest
from flask import Blueprint, Flask, abort, jsonify, make_response, redirect, request
from flask.views import MethodView
from flask_sqlalchemy import SQLAlchemy
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH
from ringfence.guard.flask import guarded, install

from .support import headers_for, url_of


def with_cookie():
    response = make_response("made", 202)
    response.set_cookie("a", "1")
    return response


RESULTS = {
    "dict": lambda: {"é": 1},
    "text": lambda: "text",
    "headers": lambda: ({}, 201, [("Link", "a"), ("Link", "b")]),
    "empty": lambda: ("", 204),
    "redirect": lambda: redirect("/elsewhere"),
    "cookie": with_cookie,
    "tuple": lambda: ({"error": "no"}, 409),
    "named": lambda: (jsonify(error="no"), "409 No"),
    "abort": lambda: abort(403),
    "handled": lambda: {}["missing"],
    "streamed-error": lambda: (iter(["no"]), 409),
}


def build(decorator):
    app, items = Flask(__name__), Blueprint("items", __name__, url_prefix="/v1")
    app.register_error_handler(KeyError, lambda _: ("no such key", 404))

    class Items(MethodView):
        @decorator
        def post(self, write=None, *, id, kind):
            if write:
                write.db.execute("INSERT INTO items VALUES (%s, 1)", [id])
            return RESULTS[kind]()

    items.add_url_rule("/<string(minlength=1):kind>/<path:id>", view_func=Items.as_view("items"))
    app.register_blueprint(items)
    return app


@pytest.fixture
def protect(guard, shared_dsn):
    def protect(**options):
        database = {"database": lambda: psycopg.connect(shared_dsn)}
        return guarded(guard, "item/{id}", "put", versioned=False, **database | options)

    return protect


@pytest.mark.parametrize("kind", RESULTS)
def test_response_is_as_without_the_guard_and_an_error_rolls_back(protect, name, stored, kind):
    def observe(app):
        response = app.test_client().post(f"/v1/{kind}/{name}", headers=headers_for(name, {}))
        sent = [pair for pair in response.headers if not pair[0].startswith(("ringfence", "idem"))]
        return response.status_code, response.status, sent, response.data

    expected = observe(build(lambda view: view))
    install(app := build(protect()))
    assert (observe(app), stored()) == (expected, expected[0] < 400)


def test_routes_are_discovered(protect):
    app = build(protect())
    install(app)
    [route] = app.test_client().get(DISCOVERY_PATH).json["routes"]
    assert (route["method"], route["path"]) == ("POST", "/v1/{kind}/{*id}")


@pytest.mark.parametrize("form", [True, False])
def test_form_that_a_hook_has_parsed_is_fingerprinted_or_rejected(protect, name, form):
    app, headers = Flask(__name__), headers_for(name, {})
    del headers["Content-Type"]
    app.before_request(lambda: request.form.get("csrf"))
    app.post("/<id>")(protect(form=form)(lambda write, id: request.files["file"].read()))
    install(app)

    def post(content):
        return app.test_client().post(
            f"/{name}", headers=headers, data={"file": (io.BytesIO(content), "a.txt")}
        )

    responses = [post(b"one"), post(b"one"), post(b"two")]
    assert [each.status_code for each in responses] == ([200, 200, 422] if form else [415] * 3)
    assert not form or responses[1].data == b"one"


def test_unsupported_set_up_fails_in_install(protect, shared_dsn):
    for url, advice in (("sqlite://", "sqlite"), (url_of(shared_dsn, "psycopg2"), "psycopg2")):
        db = SQLAlchemy()
        app = build(protect(database=db.session))
        app.config["SQLALCHEMY_DATABASE_URI"] = url
        db.init_app(app)
        with pytest.raises(ConfigurationError, match=f"{advice}.*use a `postgresql"):
            install(app)
    app = Flask(__name__)
    with pytest.raises(ConfigurationError, match=r"after registering.*wrap the registered view itself"):
        install(app)
    protect()(app.post("/<id>")(lambda write, id: ""))
    with pytest.raises(ConfigurationError, match="below Flask's decorator"):
        install(app)


def test_path_parameter_that_a_preprocessor_takes_is_in_the_command(protect, name):
    app = Flask(__name__)
    app.url_value_preprocessor(lambda _, values: values.pop("account"))
    app.post("/<account>/<id>")(protect()(lambda write, id: {}))
    install(app)
    client, headers = app.test_client(), headers_for(name, {})
    statuses = [client.post(f"/{account}/{name}", headers=headers).status_code for account in ("a", "a", "b")]
    assert statuses == [200, 200, 422]
