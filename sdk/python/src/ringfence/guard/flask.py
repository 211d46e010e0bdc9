"""Guards Flask views."""

import functools
import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import flask
from typing_extensions import Unpack
from werkzeug.datastructures import EnvironHeaders
from werkzeug.exceptions import HTTPException
from werkzeug.routing import Rule
from werkzeug.wsgi import ClosingIterator, get_path_info

from ..errors import ConfigurationError
from ._common.headers import move_if_match
from ._common.messages import (
    RECEIVED_AT,
    Request,
    Response,
    describe_upload,
    form_of,
    is_form,
    problem_response,
    require_complete,
)
from ._common.rejection import Json, Rejection
from ._database.coroutines import run_blocking
from ._database.drivers import is_scoped_session, outage_response
from ._database.lenders import lender_of, require_database, source_of
from ._database.request_state import tracking_request
from ._database.tags import in_request, request_tag
from ._flask.restful import represent
from ._guard import Guard
from ._protection.caching import limit_caching
from ._protection.etags import etag, is_agents_read, read_of
from ._protection.positions import ARRIVAL, arrive, require_arrival
from ._route import siblings
from ._route.headers import watching
from ._route.operations import Operations
from ._route.route import DISCOVERY_PATH, WRITE_METHODS, Route, RouteOptions
from ._route.sharing import READ_METHODS, handlers_own, is_read, wants_position
from ._web.discovery import ReadRoute, discovery_document
from ._web.endpoints import MAX_BODY_BYTES, OperationEndpoint, for_retry
from ._web.people import counting_commits, serve_effect
from ._web.screening import (
    SCREENING,
    Screening,
    explain_failed_read,
    one_per_guard,
    refuser_among,
    require_screened,
    tag_on_arrival,
)
from ._web.startup import Endpoint, answer_lookup, checking, endpoint_of, served_by
from ._web.streams import tagged_chunks
from ._write.lookup import GUARD_HEADER, LOOKUP_HEADER, OUTCOME_HEADER
from ._write.write import Write

__all__ = ["endpoint", "etag", "guarded", "install"]

_UNWRAPPED = "x_ringfence_unwrapped"
_MATCHED = "ringfence.view_args"
_POSITION_READERS = "ringfence.position_readers"
_STARTED_PID = "ringfence.started_pid"


def guarded(
    guard: Guard, resource: str, action: str, *, database: Callable[[], Any], **options: Unpack[RouteOptions]
) -> Callable[[Callable[..., Any]], Callable[..., flask.Response]]:
    """Guard `view(write, **parameters)`. Put this below Flask's decorator.

    The view is a function or a method of a `MethodView`. `database` is a scoped session such as
    Flask-SQLAlchemy's `db.session`, or it returns a context manager for `write.db`, as `pool.connection` and
    a `sessionmaker` do. `options` are those of `Route`.

    A `protected` view gets no `write`. Its `database` is a scoped session, or returns the request's own
    connection, as the usual `get_db` does.
    """
    route = Route(resource, action, **options)

    def decorate(handler: Callable[..., Any]) -> Callable[..., flask.Response]:
        endpoint = Endpoint(guard, route, handler, database)

        @functools.wraps(handler)
        def view(*args: Any, **params: Any) -> Any:
            native, run = flask.request, flask.current_app.ensure_sync(handler)
            if route.protected and is_read(native.method, getattr(native.url_rule, "methods", None)):
                return run(*args, **params)
            if outer := endpoint.enclosing_write(native.headers):
                inner = _read_request(route.form, None, params)
                return outer.call(
                    route, inner, lambda write: run(*args, *endpoint.arguments(write), **params)
                )
            account = endpoint.account_of(native)

            def convert(result: Any) -> Response:
                return _from_native(represent(args[0], result) if route.protected and args else result)

            if endpoint.is_person(account, native.headers.keys()):
                return _serve_person(endpoint, lambda: run(*args, **params), convert)

            def call(write: Write) -> Response:
                return convert(run(*args, *endpoint.arguments(write), **params))

            request = _read_request(route.form, account)
            request.declared.is_shared, request.declared.handler = _is_shared(route), endpoint.name
            request.declared.watch_headers = functools.partial(watching, native, "environ")
            require_screened(guard, request, native.environ.get(SCREENING))
            require_arrival(route, request.headers, native.environ)
            try:
                with _open(endpoint) as db:
                    return _to_native(guard.execute(db, route, request, call))
            except Exception as error:
                return _to_native(outage_response(error))

        endpoint.attach(view)
        vars(handler)[_UNWRAPPED] = handler
        return view

    return decorate


def endpoint(
    guard: Guard,
    view: Callable[..., Any],
    operations: Operations,
    *,
    prefix: str,
    database: Any,
    max_body_bytes: int = MAX_BODY_BYTES,
) -> Callable[..., Any]:
    """Return a view that guards `view`, whose requests name their operations. Then call `install`.

    `database` is a scoped session, an engine, a pool, or a function without parameters that returns one of
    the last two or the request's own connection. See `ringfence.guard.starlette.endpoint` for the rest.
    """
    require_database(database)
    declared = OperationEndpoint(guard, operations, prefix, view, database, max_body_bytes)

    @functools.wraps(view)
    def guarded_view(**params: Any) -> Any:
        native, run = flask.request, functools.partial(flask.current_app.ensure_sync(view), **params)
        is_agents, account = declared.caller(native, native.environ.get(SCREENING))
        if not is_agents:
            return run()

        try:
            declared.require_size(native.content_length or 0)
            request = _read_request(False, account)
            route = declared.admit(request, native.environ.get(SCREENING), native.environ)
        except Rejection as rejection:
            return _to_native(problem_response(rejection))
        return _to_native(_serve_operation(declared, route, request, run)) if route else run()

    # The guard would otherwise look for its declaration on the methods of that class.
    vars(guarded_view).pop("view_class", None)
    declared.attach(guarded_view)
    return guarded_view


def _serve_operation(
    declared: OperationEndpoint, route: Route, request: Request, run: Callable[[], Any]
) -> Response:
    request.declared.is_shared = _is_shared(route)
    request.declared.watch_headers = functools.partial(watching, request.native, "environ")
    lender = lender_of(source_of(declared.database))

    def call(write: Write) -> Response:
        return run_blocking(declared.handle(lambda: _from_native(run()), lender.lend(write.db)))

    try:
        with lender.connect() as db:
            return for_retry(request, declared.guard.execute(db, route, request, call))
    except Exception as error:
        return outage_response(error)


def _serve_person(endpoint: Endpoint, run: Callable[[], Any], convert: Callable[[Any], Response]) -> Any:
    if not endpoint.route.effect:
        with counting_commits(endpoint, flask.request.method):
            return run()
    result = run_blocking(serve_effect(endpoint, _read_request(endpoint.route.form, None), run, convert))
    return _to_native(result) if isinstance(result, Response) else result


def install(app: flask.Flask) -> None:
    """Check the databases and undeclared routes, serve lookups and discovery, and handle `Rejection`.

    Call this after registering the views and blueprints, so that an unsupported set-up stops the server.
    """
    for view in app.view_functions.values():
        if getattr(view, _UNWRAPPED, None) is view:
            raise ConfigurationError(
                f"{view.__name__} is routed without its guard; put `guarded` below Flask's decorator"
            )
    if not (found := list(_endpoints(app))):
        raise ConfigurationError(
            "the application has no guarded view; call `install` after registering the views, and make "
            "`guarded` wrap the registered view itself, not a function or method that the view calls"
        )
    endpoints = [endpoint for _, _, endpoint in found]
    for endpoint in _one_per_database(endpoints):
        with (
            checking(endpoint),
            tracking_request(has_grant=False),
            app.test_request_context(),
            _open(endpoint) as db,
        ):
            endpoint.guard.check(db)
            if hasattr(db, "invalidate"):
                # A server may fork next, and its workers must not share a connection from SQLAlchemy's pool.
                (db.connection() if hasattr(db, "get_bind") else db).invalidate()
                db.rollback()

    def discovery() -> Json:
        writes = ((method, _template(rule), endpoint) for method, rule, endpoint in _endpoints(app))
        return discovery_document(writes, _reads(app), lambda endpoint: endpoint.account_of(flask.request))

    app.add_url_rule(DISCOVERY_PATH, "ringfence_discovery", discovery)
    app.register_error_handler(Rejection, lambda rejection: _to_native(problem_response(rejection)))
    _serve_lookups(app, endpoints)
    screeners = one_per_guard(endpoints)
    _track_requests(app, screeners)
    _screen_requests(app, screeners)


def _one_per_database(endpoints: list[Endpoint]) -> Iterator[Endpoint]:
    """Skip the endpoints whose check would repeat an earlier one, because each check connects."""
    seen = []
    for endpoint in endpoints:
        if (key := (endpoint.guard, endpoint.database, endpoint.route.protected)) not in seen:
            seen.append(key)
            yield endpoint


def _track_requests(app: flask.Flask, screeners: list[Endpoint]) -> None:
    """Wrap the whole request, because a teardown function can commit after all of Flask's request signals."""
    plain_app = app.wsgi_app

    def wsgi_app(environ: Any, start_response: Any) -> Any:
        method, names = environ["REQUEST_METHOD"], list(EnvironHeaders(environ).keys())
        tag = tag_on_arrival(lambda: screeners, method, get_path_info(environ), names)
        has_grant = "HTTP_RINGFENCE_GRANT" in environ

        def end() -> None:
            tag.has_ended = True

        try:
            with in_request(tag), nullcontext() if method in READ_METHODS else tracking_request(has_grant):
                body = plain_app(environ, start_response)
        except BaseException:
            end()
            raise
        if not tag.applies():
            return body
        return ClosingIterator(tagged_chunks(tag, body), [end, getattr(body, "close", bool)])

    app.wsgi_app = wsgi_app  # type: ignore[method-assign]


def _screen_requests(app: flask.Flask, screeners: list[Endpoint]) -> None:
    """Wrap the dispatch, which follows the hooks that authenticate the request."""
    plain_dispatch = app.dispatch_request

    def status_of(error: Exception) -> int:
        if isinstance(error, HTTPException):
            return error.get_response().status_code
        try:
            # An extension's authentication errors have their own handlers.
            return app.make_response(app.handle_user_exception(error)).status_code
        except Exception:
            return 500

    def dispatch() -> Any:
        request = flask.request
        is_file = request.method in READ_METHODS and str(request.endpoint).rpartition(".")[2] == "static"
        if request.endpoint is None or is_file:
            return plain_dispatch()

        declared = (
            None if request.method in READ_METHODS else _declared(app, request.endpoint, request.method)
        )
        headers = {name.lower(): value for name, value in request.headers}
        screening = Screening(screeners, declared, request.method, request.path, headers)
        request.environ[SCREENING] = screening
        screening.ask(request, status_of)
        return _to_native(problem_response(screening.rejection)) if screening.rejection else plain_dispatch()

    app.dispatch_request = dispatch  # type: ignore[method-assign]


def _serve_lookups(app: flask.Flask, endpoints: list[Endpoint]) -> None:
    """Wrap the dispatch, because a `before_request` hook would skip those that are registered after it."""
    plain_dispatch = app.dispatch_request

    def find(method: str) -> Endpoint | None:
        if not (adapter := app.create_url_adapter(flask.request)):
            return None
        try:
            name = adapter.match(method=method)[0]
        except HTTPException:
            return None

        if _declared(app, name, method):
            return _endpoint(app, name, method)
        return refuser_among(endpoints, method, flask.request.path)

    def identify(endpoint: Endpoint) -> str | None:
        return endpoint.account_of(flask.request)

    def dispatch() -> Any:
        request = flask.request
        is_lookup = request.method == "GET" and LOOKUP_HEADER in request.headers
        if is_lookup and (answer := answer_lookup(request.headers, find, identify)):
            return _to_native(answer)

        response: Any = plain_dispatch()
        has_outcome = OUTCOME_HEADER in getattr(response, "headers", ())
        if has_outcome and (endpoint := _endpoint(app, request.endpoint, request.method)):
            response.headers[GUARD_HEADER] = endpoint.guard._id
        return response

    app.dispatch_request = dispatch  # type: ignore[method-assign]


@flask.request_finished.connect
def _explain_failure(app: flask.Flask, response: flask.Response, **_: object) -> None:
    if response.status_code != 500:
        return
    if problem := explain_failed_read(request_tag(), flask.request.method, flask.request.path):
        response.status_code, response.data = problem.status, problem.body
        response.headers.remove("content-encoding")
        response.headers.update(problem.headers)


@flask.request_started.connect
def _note_arrival(app: flask.Flask, **_: object) -> None:
    flask.request.environ[RECEIVED_AT] = time.monotonic()
    # A `url_value_preprocessor` can move a path parameter to `g`, where the view still reads it.
    flask.request.environ[_MATCHED] = dict(flask.request.view_args or {})


@flask.request_started.connect
def _start_guards(app: flask.Flask, **_: object) -> None:
    """Start at each process's first request, because `install` also runs before forks and in CLI commands."""
    if app.extensions.get(_STARTED_PID) == os.getpid():
        return
    app.extensions[_STARTED_PID] = os.getpid()
    for _method, _rule, endpoint in _endpoints(app):
        endpoint.guard._start_early()


@flask.request_started.connect
def _hide_version(app: flask.Flask, **_: object) -> None:
    request = flask.request
    endpoint = _declared(app, request.endpoint, request.method)
    if endpoint and endpoint.hides_if_match(request.method, request.headers):
        move_if_match(request.environ)


@flask.request_started.connect
def _read_etag(app: flask.Flask, **_: object) -> None:
    request = flask.request
    if request.method not in ("GET", "HEAD") or not (read := read_of(_view(app, request.endpoint, "GET"))):
        return
    headers = read.headers(request.view_args or {})

    @flask.after_this_request
    def add_etag(response: flask.Response) -> flask.Response:
        if response.status_code < 300 and is_agents_read(request.headers.keys()):
            for name, value in headers.items():
                response.headers.setdefault(name, value)
        return response


@flask.request_finished.connect
def _limit_caching(app: flask.Flask, response: flask.Response, **_: object) -> None:
    """This follows the application's own `after_request` functions, which may set a lifetime."""
    request = flask.request
    if request.method in ("GET", "HEAD") and (
        app.extensions.get(_POSITION_READERS) or read_of(_view(app, request.endpoint, "GET"))
    ):
        limit_caching(response.headers)


@flask.request_started.connect
def _take_position(app: flask.Flask, **_: object) -> None:
    request = flask.request
    if _POSITION_READERS not in app.extensions:
        app.extensions[_POSITION_READERS] = {
            guard: guard.read_position for guard in _guards_with_positions(app)
        }
    if not (readers := app.extensions[_POSITION_READERS]) or not wants_position(request.headers.keys()):
        return

    view = _view(app, request.endpoint, request.method)
    endpoint, read = endpoint_of(view), read_of(view)
    direct = read.direct(request.view_args or {}, request.query_string) if read else None

    route = endpoint.fixed_route if endpoint else None
    arrival = arrive(readers, request.method, request.headers, route, direct)
    request.environ[ARRIVAL] = arrival
    if arrival.rejection:
        flask.abort(_to_native(problem_response(arrival.rejection)))

    @flask.after_this_request
    def add_position(response: flask.Response) -> flask.Response:
        response.headers.update(
            arrival.headers(request.method, response.status_code, response.headers, direct)
        )
        return response


def _guards_with_positions(app: flask.Flask) -> Iterator[Guard]:
    for name, whole_view in app.view_functions.items():
        for view in (whole_view, *(_view(app, name, method) for method in ("GET", *WRITE_METHODS))):
            if (endpoint := endpoint_of(view)) and endpoint.route.positions:
                yield endpoint.guard
            if (read := read_of(view)) and read.is_direct:
                yield read.source


def _open(endpoint: Endpoint) -> AbstractContextManager[Any]:
    database = endpoint.database
    if not endpoint.fixed_route:
        opened: AbstractContextManager[Any] = lender_of(source_of(database)).connect()
        return opened
    if not callable(database):
        raise ConfigurationError(
            "`database` is not callable; pass `db.session`, `pool.connection` or a `sessionmaker`"
        )
    if endpoint.route.protected:
        return nullcontext(handlers_own(database))
    # A scoped session outlives the view, and the application removes it.
    context = nullcontext(database()) if is_scoped_session(database) else database()
    if not isinstance(context, AbstractContextManager):
        raise ConfigurationError(
            "`database` must return a synchronous context manager, as `pool.connection` does"
        )
    return context


def _read_request(form: bool, account: str | None, arguments: Json | None = None) -> Request:
    native = flask.request
    params = native.environ.get(_MATCHED, {}) | (native.view_args or {}) | (arguments or {})
    request = Request(native.method, native.path, dict(native.headers), params, b"", native.args)
    request.account, request.native, request.render_error = account, native, _render_error
    request.received_at = native.environ.get(RECEIVED_AT, request.received_at)
    request.body = b"" if form else native.get_data()
    # Once a hook has parsed a form, the body is empty, although the view can still read the form.
    if is_form(request.headers) and not request.body and (form or native.form or native.files):
        uploads = native.files.items(multi=True)
        files = [
            (name, describe_upload(file.filename, file.content_type, file.stream)) for name, file in uploads
        ]
        request.form = form_of([*native.form.items(multi=True), *files])
    return request


def _render_error(error: Exception) -> Response:
    """Raise the error again if the application has no handler for it."""
    return _from_native(flask.current_app.handle_user_exception(error))


def _from_native(result: Any) -> Response:
    if isinstance(result, Response):
        return result
    # Flask would turn an exception into a stream, whose body cannot be stored.
    response = flask.current_app.make_response(
        result.get_response(flask.request.environ) if isinstance(result, HTTPException) else result
    )
    if response.is_streamed:
        require_complete(response.status_code)
    headers = {name: ", ".join(response.headers.getlist(name)) for name, _ in response.headers}
    return Response(
        response.status_code, headers, b"" if response.is_streamed else response.get_data(), response
    )


def _to_native(response: Response) -> flask.Response:
    native: flask.Response = response.native or flask.current_app.response_class(
        response.body, response.status
    )
    if not response.native:
        del native.headers["content-type"]
    for name, value in response.headers.items():
        native.headers.setdefault(name, value)
    return native


def _is_shared(route: Route) -> bool | None:
    app = flask.current_app

    def served() -> Iterator[siblings.Served]:
        return served_by((method, _template(rule), each) for method, rule, each in _endpoints(app))

    # Flask accepts no new route after its first request.
    return siblings.is_shared(app.url_map, 0, served, route)


def _endpoints(app: flask.Flask) -> Iterator[tuple[str, Rule, Endpoint]]:
    for rule in app.url_map.iter_rules():
        for method in sorted(set(WRITE_METHODS).intersection(rule.methods or WRITE_METHODS)):
            if endpoint := _endpoint(app, rule.endpoint, method):
                yield method, rule, endpoint


def _reads(app: flask.Flask) -> Iterator[ReadRoute]:
    for rule in app.url_map.iter_rules():
        if "GET" in (rule.methods or ["GET"]) and (read := read_of(_view(app, rule.endpoint, "GET"))):
            yield ReadRoute(_template(rule), read.resource)


def _endpoint(app: flask.Flask, name: Any, method: str) -> Endpoint | None:
    return endpoint_of(_view(app, name, method))


def _declared(app: flask.Flask, name: Any, method: str) -> Endpoint | None:
    # The decorator can also wrap a whole `MethodView`.
    return _endpoint(app, name, method) or endpoint_of(app.view_functions.get(name))


def _view(app: flask.Flask, name: Any, method: str) -> Any:
    view = app.view_functions.get(name)
    return getattr(getattr(view, "view_class", None), method.lower(), view)


def _template(rule: Rule) -> str:
    return re.sub(r"<(?:[^<>]+:)?(\w+)>", r"{\1}", re.sub(r"<path:(\w+)>", r"{*\1}", rule.rule))
