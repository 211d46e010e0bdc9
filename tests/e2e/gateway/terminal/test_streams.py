"""Prompts, pipelines and inherited descriptors."""

import pytest

from harness.selection import first_in_ci


@pytest.mark.parametrize("line", first_in_ci("echo data | {}", "{} <<<data", 'echo "$(echo data | {} 2>&1)"'))
def test_a_command_with_redirected_input_can_prompt(shell, line):
    script = 'stty -echo </dev/tty; echo Password: >/dev/tty; read word </dev/tty; echo "$word and $(cat)"'
    shell.enter(line.format(f"$WRAP sh -c '{script}'"))
    shell.expect("Password:")
    assert shell.run("word") == (0, "\nword and data\n")


@pytest.mark.matrix
def test_a_pager_reads_the_terminal_while_the_command_runs(testbed, shell):
    pager = "sh -c 'head -n 1; stty -echo </dev/tty; read key </dev/tty; echo \"pressed $key\"'"
    shell.enter(f"$WRAP sh -c 'echo page; ./record command' | {pager}")
    shell.expect("page")
    shell.enter("q")
    shell.expect("pressed q")
    testbed.finish()
    assert shell.status() == 0


@pytest.mark.matrix
def test_a_closed_pipe_ends_the_command_silently(shell):
    assert shell.run("$WRAP yes | head -n 1; echo ${PIPESTATUS[0]}") == (0, "y\n141\n")


@pytest.mark.matrix
def test_input_that_the_command_does_not_read_is_left(shell):
    assert shell.run("seq 2 | while read i; do $WRAP echo $i; done") == (0, "1\n2\n")


@pytest.mark.matrix
def test_a_command_runs_with_closed_standard_streams(shell):
    assert shell.run("$WRAP sh -c 'exit 7' <&- >&- 2>&-") == (7, "")


def test_the_command_has_the_caller_s_descriptors_and_no_others(shell):
    assert shell.run("$WRAP sh -c 'cat <&5; ls -m /proc/$$/fd; true' 5<<<five") == (0, "five\n0, 1, 2, 5\n")


@pytest.mark.matrix
def test_the_command_has_the_caller_s_umask_and_limits(shell):
    assert shell.run("umask 027; ulimit -Sn 300; $WRAP sh -c 'umask; ulimit -n'") == (0, "0027\n300\n")
