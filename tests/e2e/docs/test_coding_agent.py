"""The commands of the guide for coding agents work in order, with git in place of the agent."""

from contextlib import closing

from gateway.first_use.user import User
from gateway.presets.git_servers import OWNER, HttpBackend
from harness import wait_until

from .pages import blocks

# The rule goes where the guide says: after those that deny writes, and before all others.
HOLD_PRODUCTION = """\
ringfence policy show --output json |
  jq '(.rules | map(.deny) | (rindex(true) // -1) + 1) as $at |
      .rules[$at:$at] = [{scope: "code/acme/app/refs/heads/production", approval: "per_operation"}]' \\
  >policy.json
ringfence policy put policy.json --if-match 1
"""


def deny_held_push(user, command):
    """Return what git printed."""
    push = user.start(command)
    wait_until("git prints the link", lambda: "/ui/approvals/" in push.stderr or not push.running)
    assert push.running, push.stderr

    [approval] = user.json("approval list --state pending")["items"]
    user.run(f"ringfence approval deny {approval['id']} --reason unwanted")
    assert push.wait(60) != 0
    return push.stderr


def test_from_setup_to_removal(tmp_path, binaries, cleanup):
    add, start, check, _ = blocks("guides/coding-agent.md", "sh")
    confined = start.replace(" -- ", " --confine --host api.model.test --env MODEL_API_KEY -- ")
    user = User.create(tmp_path, binaries, cleanup)
    server = cleanup.enter_context(closing(HttpBackend(tmp_path / "server")))
    server.root.mkdir()
    server.create("app")

    def push(branch, command=start):
        return command.replace("my-agent", f"git push --force origin HEAD:refs/heads/{branch}")

    user.run(f"git init -qb main; git remote add origin {server.url}/{OWNER}/app.git")
    user.run(f"echo {server.password} | {add}")
    user.run(f"git commit --allow-empty -m first; git worktree add ../other; {push('main')}")
    user.run(f"git commit --allow-empty -m draft; {push('fix')}")
    user.run(f"git commit --allow-empty --amend -m amended; MODEL_API_KEY=sample {push('fix', confined)}")
    assert "amended" in deny_held_push(user, f"cd ../other; {push('fix')}")

    user.run(HOLD_PRODUCTION)
    assert "refs/heads/fix" in user.run(check)
    user.run("ringfence down")
    assert not user.background()
    deny_held_push(user, push("production"))

    user.run("ringfence gateway remove code --global")
    assert not user.background() and user.data.exists()
