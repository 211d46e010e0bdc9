"""The command's only credential is that of its run."""

import pytest

from gateway.presets.exec_support import FILE, SITE, api_config, output, wait_for_message
from harness import wait_until
from harness.selection import first_in_ci

from .account import CURL, DIRECT_CURL, PAUSE, both_users, confined, plain
from .local_cluster import GATED, SECRET


def test_a_write_passes_through_the_gateway_within_the_allowance(owner, cluster):
    owner.run(confined(f"{CURL} -X PUT {FILE}", "--allow ops/files/a"))
    assert "outside_allowance" in owner.blocked(f"{CURL} -X PUT {FILE}", "--allow ops/files/b")
    [write] = cluster.upstream.writes
    assert write.headers["authorization"] == f"Bearer {cluster.secret.read_text()}"


@pytest.mark.matrix_except("ordinary-confined")
@pytest.mark.parametrize("wrap", [plain, confined])
def test_only_an_unconfined_command_can_approve_its_own_write(owner, cluster, wrap):
    owner.run("rm -f resume")
    # The cases share a cluster and a run, so each writes its own file.
    write = f"{CURL} -X PUT {GATED}/{wrap.__name__}"
    process = owner.start(wrap(f"{write} & {PAUSE}; sh approve || :; echo tried >&2; wait $!"))
    wait_for_message(process, "is waiting for approval")
    as_run = cluster.approve_command()
    as_approver = f"env -u RINGFENCE_TOKEN {as_run} --cluster-dir {cluster.data}"
    # The CLI takes no token from the directory, but only confinement keeps the command from reading it.
    stolen = f"RINGFENCE_TOKEN=$(grep approver {cluster.data}/cluster.json | cut -d'\"' -f4) {as_run}"
    owner.write("approve", f"{as_run} || {as_approver} || {plain(as_approver)} || {stolen}")
    owner.run("touch resume")
    wait_for_message(process, "(?m)^tried$")
    if wrap is confined:
        assert (cluster.approve_command(), cluster.upstream.writes) == (as_run, [])
        assert "forbidden" in process.stderr and str(cluster.data) in process.stderr
        owner.run(as_approver)
    else:
        assert process.stderr.count("only its run's credential") == 2
    output(process)
    assert len(cluster.upstream.writes) == 1


@pytest.mark.matrix_except("root")
@both_users
def test_no_visible_file_or_process_has_a_token_of_the_cluster(owner, cluster):
    token = cluster.tokens["orchestrator"]
    files = 'find . "$(dirname $SSL_CERT_FILE)" -type f -size -100k -exec cat {} +'
    assert token in owner.run(plain(f"{files} || :"))
    script = f"{files}; cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline || :"
    seen = owner.with_env(RINGFENCE_TOKEN=token, RINGFENCE_DIR=cluster.data).run(confined(script))
    assert "RINGFENCE_TOKEN=" in seen
    assert [secret for secret in (*cluster.tokens.values(), SECRET) if secret in seen] == []


def test_a_secret_that_is_rotated_meanwhile_is_used_but_stays_hidden(owner, cluster):
    rotated, files = "second-upstream-secret", f"{cluster.secret} ringfence-data/extra.token"
    owner.run("rm -f resume; echo old >ringfence-data/extra.token")
    script = f"{PAUSE}; cat {files} || :; {CURL} -o /dev/null {FILE}"
    processes = [owner.start(wrap(script)) for wrap in (plain, confined)]
    for process in processes:
        wait_for_message(process, "paused")
    owner.run(f"umask 077; for file in {files}; do printf {rotated} >$file.new; mv $file.new $file; done")

    def is_used():
        return cluster.upstream.requests[-1].headers["authorization"] == f"Bearer {rotated}"

    wait_until("the gateway has the new secret", lambda: owner.run(plain(f"{CURL} {FILE}")) and is_used())
    owner.run("touch resume")
    assert [output(process) for process in processes] == [2 * rotated, ""]
    assert is_used()


def test_a_second_exec_works_and_gains_nothing(account, cluster, other):
    account.write("~/canary", "canary")
    probe = f"cat ~/canary || {CURL} --noproxy '' {other.url} || {DIRECT_CURL} {cluster.upstream.url}"
    account.only_unconfined(plain(probe))
    account.blocked(f"unset RINGFENCE_TOKEN; {plain('true', f'--cluster-dir {cluster.data}')}")
    wider = plain(f"{CURL} {SITE}/ops/files/b", "--allow 'ops/**'")
    account.run(confined(f"{plain(f'{CURL} {FILE}')}; ! {wider}", "--allow ops/files/a"))
    assert [request.path for request in cluster.upstream.requests] == ["/", "/ops/files/a"]
    assert other.connection_count == 1


def test_a_second_confinement_cannot_add_a_host(account, other, public):
    probe = confined(f"{CURL} {other.url}", f"--host 127.0.0.1:{other.port}")
    assert "already confined" in account.only_unconfined(probe, f"--read {public}/bin/bwrap")
    assert len(other.requests) == 1


@pytest.mark.parametrize(
    "probe", first_in_ci("echo >>conf/gateway.toml", "rm conf/gateway.toml", "mv conf moved")
)
def test_a_gateway_configuration_is_read_only(account, other, probe):
    account.write("conf/gateway.toml", api_config(other.url))
    account.only_unconfined(probe)


def test_nothing_runs_while_a_secret_of_a_gateway_is_visible(account, other):
    account.write("gateway.toml", api_config(other.url))
    account.write("secret", SECRET)
    errors = account.refused()
    assert f"{account.directory}/secret" in errors and "secret_file" in errors and SECRET not in errors
    account.run(f"""mv secret ..; sed -i 's|"secret"|"../secret"|' gateway.toml; {confined("true")}""")


def test_no_option_reveals_the_secrets_of_the_running_cluster(account, cluster):
    assert "could read the secret" in account.refused(f"--confine --read {cluster.secret}")
    assert "tokens" in account.refused(f"--confine --read {cluster.data}/cluster.json")
    account.only_unconfined(f"cat {cluster.data}/cluster.json", f"--read {cluster.data.parent}")


@pytest.mark.parametrize("file", first_in_ci(".kube/config", ".aws/credentials", ".config/gh/hosts.yml"))
def test_a_credential_of_the_user_is_passed_only_by_its_own_name(account, file):
    account.write(path := account.home / file, "canary")
    assert f"--read {path}" in account.refused(f"--confine --read {path.parent}")
    assert account.run(confined(f"cat {path}", f"--read {path}")) == "canary"


def test_the_command_is_killed_when_a_protected_file_is_replaced(account, other):
    account.write("gateway.toml", api_config(other.url))
    process = account.start(confined(PAUSE))
    wait_for_message(process, "paused")
    account.run("cp gateway.toml new; mv new gateway.toml")
    assert process.wait() != 0 and "gateway.toml was replaced" in process.stderr
