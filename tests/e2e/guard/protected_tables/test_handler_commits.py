"""The transaction in which a write continues after its handler's own commit."""

from guard.sql.support import value

from .support import admit, edit, request, version


def test_servers_idle_timeout_does_not_end_the_transaction_after_a_handlers_commit(agent):
    show = "SHOW idle_in_transaction_session_timeout"
    agent.execute("SET idle_in_transaction_session_timeout = '1min'")
    attempt = request(version(agent))
    with agent.transaction():
        admitted = admit(agent, attempt)
        agent.execute(edit(1))
        earlier = admitted.commit()
    with agent.transaction(force_rollback=True):
        admitted.resume(earlier)
        assert value(agent, show) == "0"
    assert value(agent, show) == "1min"
