"""`ringfence exec --assignment ID` runs the command of a job again only with `--resume`."""

import json
import shlex

import pytest

from harness.gateway import DROP, Reply

from ..transparent.support import FILES
from .exec_support import CURL, FILE, SITE, TICKETS, Session, api_config, output, put, wait_for_message

SEND = shlex.join([*CURL, "--fail"])
DECREMENT = f"{SEND} -X PUT -d $(($({SEND} {FILE}) - 1)) {FILE}"
SHOW_HISTORY = 'cat "$RINGFENCE_HISTORY_FILE"'


@pytest.fixture
def gateway(make_gateway, upstream):
    return make_gateway(api_config(upstream.url), FILES)


@pytest.fixture
def cli(tenant):
    return lambda *args: tenant.cluster.cli("job", *args, token=tenant.orchestrator.token).stdout


@pytest.fixture
def job(cli):
    return cli("assign", "restock", "--scope", "ops/files/a=put", "--scope", "ops/tickets/**").strip()


@pytest.fixture
def work(launch, tenant, job):
    token = tenant.cluster.role("worker", "orchestrator", tenant.name).token

    def work(script, *options, gateway=None):
        return launch(gateway, ["sh", "-c", script], "--assignment", job, *options, token=token)

    return work


@pytest.fixture
def hold(launch, tmp_path, job):
    return lambda *options, gateway=None: Session(launch, tmp_path, gateway, "--assignment", job, *options)


def test_a_retry_lists_the_writes_instead_of_repeating_them(work, gateway, upstream, cli):
    upstream.default = lambda _: Reply(200, upstream.writes[-1].body if upstream.writes else b"10")
    first = work(f"{DECREMENT}; exit 1", gateway=gateway)
    assert (output(first, 1), first.stderr) == ("9", "")

    line = "1. PUT /api/ops/files/a on ops/files/a (attempt 1): done"
    for _ in range(2):
        retry = work(f"{DECREMENT}; exit 1", gateway=gateway)
        assert output(retry, 3) == ""
        assert line in retry.stderr.splitlines() and "--resume" in retry.stderr
    assert [write.body for write in upstream.writes] == [b"9"]
    assert line in cli("show", "restock").splitlines()


@pytest.mark.matrix_except("plain")
@pytest.mark.parametrize("_mode", ["plain", pytest.param("confined", marks=pytest.mark.confined)])
def test_a_resumed_command_gets_the_history_and_its_writes_are_new(work, gateway, upstream, _mode):
    script = f"{SHOW_HISTORY} && {SEND} -o /dev/null -d ann {TICKETS}"
    first = json.loads(output(work(f"{script} && exit 7", gateway=gateway), 7))
    assert (first["history"], first["may_be_incomplete"]) == ([], False)

    second = json.loads(output(work(script, "--resume", gateway=gateway)))
    [entry] = second["history"]
    assert (entry["target"], entry["outcome"], entry["attempt"]) == ("POST /api/ops/tickets", "done", 1)
    assert second["may_be_incomplete"] and entry["target"] in second["text"]

    assert output(work(script, "--resume", gateway=gateway)) == ""
    assert [write.body for write in upstream.writes] == [b"ann", b"ann"]


def test_the_history_has_each_outcome_and_no_query(work, gateway, upstream, cli, job):
    upstream.script(Reply(201), Reply(422), DROP)
    script = f"for name in ann bob eve; do {SEND} -d $name '{TICKETS}?code=hunter2'; done"
    output(work(script, gateway=gateway), 22)
    assert [write.path for write in upstream.writes] == ["/ops/tickets?code=hunter2"] * 3

    for text in (output(work(SHOW_HISTORY, "--resume")), cli("show", job, "--output", "json")):
        assert [entry["outcome"] for entry in json.loads(text)["history"]] == ["done", "not_done", "unknown"]
        assert "hunter2" not in text


@pytest.mark.matrix
@pytest.mark.parametrize(("last_status", "warns"), [(402, True), (201, False)])
def test_finishing_warns_if_a_write_stayed_rejected(work, gateway, upstream, last_status, warns):
    upstream.script(Reply(402), Reply(last_status))
    worker = work(f"{SEND} -d card {TICKETS}; {SEND} -d wallet {TICKETS}; true", gateway=gateway)
    output(worker)
    assert ("not every write is done" in worker.stderr) == warns


def test_writes_stay_inside_the_write_set_and_reads_are_free(hold, gateway, upstream):
    upstream.default = Reply(200, b"content")
    worker, other = hold(gateway=gateway), f"{SITE}/ops/files/b"
    assert worker.curl(other).body == "content"

    outside = worker.put(other)
    assert outside.status == 403 and "write set" in outside.body
    assert worker.curl("-X", "DELETE", FILE).status == 403
    worker.output(*put())
    assert [(write.method, write.path) for write in upstream.writes] == [("PUT", "/ops/files/a")]


@pytest.mark.matrix
def test_only_a_command_that_started_prevents_a_retry(work, launch, job):
    output(launch(None, ["./missing"], "--assignment", job), 127)
    assert output(work("echo ran; exit 1"), 1) == "ran\n"

    output(launch(None, ["./missing"], "--assignment", job, "--resume"), 127)
    retry = work("echo ran")
    assert output(retry, 3) == "" and "not recorded" in retry.stderr


@pytest.mark.matrix
@pytest.mark.confined
def test_a_confined_command_that_cannot_start_permits_a_retry(work, launch, job, gateway):
    output(launch(gateway, ["./missing"], "--assignment", job), 127)
    assert output(work("echo ran; exit 127", gateway=gateway), 127) == "ran\n"
    assert output(work("echo ran", gateway=gateway), 3) == ""


@pytest.mark.matrix_except("finishes")
@pytest.mark.parametrize(("code", "printed"), [(0, ""), (1, "ran\n")], ids=["finishes", "fails"])
def test_a_second_delivery_waits_for_the_holder(hold, work, code, printed):
    holder, second = hold(), work("echo ran", "--resume")
    wait_for_message(second, "waiting for the worker")
    assert holder.finish(code) == code
    assert output(second) == printed


def test_only_a_later_attempt_replaces_the_holder(hold, work):
    holder = hold("--attempt", 2, "--ttl", "3s")
    for options in ([], ["--attempt", 1], ["--attempt", 2]):
        duplicate = work("echo ran", "--resume", "--wait", "50ms", *options)
        assert output(duplicate, 3) == "" and "held by attempt 1" in duplicate.stderr

    later = work("echo $RINGFENCE_FENCE", "--resume", "--attempt", 3)
    assert int(output(later)) > int(holder.env["RINGFENCE_FENCE"]) and "waiting" not in later.stderr
    assert holder.process.wait() == 3


@pytest.mark.matrix
def test_a_canceled_job_stops_its_command_and_keeps_its_history_for_a_redo(hold, work, launch, cli):
    holder = hold("--ttl", "3s")
    cli("cancel", "restock")
    assert holder.process.wait() == 3
    retry = work("echo ran", "--resume")
    assert output(retry, 3) == "" and "was canceled" in retry.stderr

    reopened = cli("assign", "restock", "--scope", "ops/files/a", "--redo").strip()
    assert output(launch(None, ["echo", "ran"], "--assignment", reopened), 3) == ""
    assert output(launch(None, ["echo", "ran"], "--assignment", reopened, "--resume")) == "ran\n"


def test_the_redo_of_a_job_that_is_not_retained_needs_resume(launch, cli):
    job = cli("assign", "evicted", "--scope", "ops/files/a", "--redo").strip()
    retry = launch(None, ["echo", "ran"], "--assignment", job)
    assert output(retry, 3) == "" and "not recorded" in retry.stderr


@pytest.mark.parametrize("option", ["--resume", "--attempt=1"])
def test_the_retry_options_need_an_assignment(launch, option):
    process = launch(None, ["echo", "ran"], "--scope", "ops/files/a", option)
    assert output(process, 2) == "" and "--assignment" in process.stderr
