"""An agent cannot write through a route that is neither guarded nor listed."""

import pytest

from ringfence import ConfigurationError
from ringfence.guard import Guard, Request, Route
from ringfence.guard._database.tags import RequestTag, in_request, is_tagged
from ringfence.guard._web.screening import Screening, require_screened
from ringfence.guard._web.startup import Endpoint

LISTED = ("POST /login", "PUT /drafts/{id}", "POST /auth/{*rest}")
GRANT = {"ringfence-grant": "grant"}


class StatusError(Exception):
    pass


def agent(caller):
    """The request is the account's name, `None` for a person, or the error of the authentication."""
    if isinstance(caller, Exception):
        raise caller
    return caller


def endpoint(unguarded=LISTED):
    guard = Guard("postgresql://database.test", jwks={"keys": []}, agent=agent, unguarded=unguarded)
    return Endpoint(guard, Route("orders/1", "ship"), handler=print)


def passes(caller, route="POST /refunds", headers=None):
    screening = Screening([endpoint()], None, *route.split(), headers or {})
    return screening.ask(caller, lambda error: error.args[0])


def test_only_a_person_passes_an_undeclared_route():
    assert passes(None)
    assert not passes("bot")
    assert not passes(None, headers=GRANT)


@pytest.mark.parametrize("status", [400, 401, 403, 499])
def test_a_caller_without_an_account_is_left_to_the_application(status):
    assert passes(StatusError(status))


@pytest.mark.parametrize("status", [408, 429, 500, 503])
def test_a_throttled_or_unidentified_caller_does_not_pass(status):
    with pytest.raises(StatusError):
        passes(StatusError(status))


def test_an_agent_passes_exactly_the_listed_routes():
    for route in ("POST /login", "PUT /drafts/1", "POST /auth/a/b"):
        assert passes("bot", route, GRANT), route
    for route in ("PUT /login", "POST /login/a", "PUT /drafts/", "PUT /drafts/1/publish", "POST /authors"):
        assert not passes("bot", route), route


@pytest.mark.parametrize("caller", ["bot", None, StatusError(500)])
def test_a_read_always_passes_and_is_tagged_only_for_an_agent(caller):
    with in_request(RequestTag()):
        assert passes(caller, "GET /orders")
        assert is_tagged() == (caller == "bot")


def test_a_listed_route_does_not_execute_a_preview():
    assert not passes("bot", "POST /login", {"ringfence-preview": "true"})
    assert passes("bot", "POST /login", {"ringfence-preview": "false"})


def test_a_guarded_write_fails_if_the_screening_would_miss_its_agent():
    declared = endpoint()
    request = Request("POST", "/orders/1", GRANT, account="bot")
    with pytest.raises(ConfigurationError, match="does not see"):
        require_screened(declared.guard, request, None)

    screening = Screening([declared], declared, "POST", "/orders/1", GRANT)
    screening.note(None)
    with pytest.raises(ConfigurationError, match="only inside the view"):
        require_screened(declared.guard, request, screening)

    screening.note("bot")
    require_screened(declared.guard, request, screening)
    assert screening.rejection is None
