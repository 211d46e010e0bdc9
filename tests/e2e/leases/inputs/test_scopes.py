"""Scopes and resource names."""

import json

import pytest

DIGEST = "image/api@sha256:" + "ab12" * 16
IDS = {
    "site/(admin)/[id]/page.tsx": "site/~28admin~29/~5bid~5d/page.tsx",
    "site/Read Me.md": "site/Read~20Me.md",
    "site/caf\u00e9.md": "site/caf~c3~a9.md",
    "site/cafe\u0301.md": "site/caf~c3~a9.md",
    'tf/bucket["a"]': "tf/bucket~5b~22a~22~5d",
    "s3://logs/day.csv": "s3:/~/logs/day.csv",
}
PATHS = {
    "site/lib/**/*.js": "`site/lib/**`",
    "site/./lib/app.js": "is `site/lib/app.js`",
    "site/lib/": "is `site/lib/**`",
}


@pytest.mark.matrix_except("app/eu:Optimistic=*", "app/eu=deploy,*")
@pytest.mark.parametrize(
    ("text", "scope", "mode", "actions"),
    [
        ("app/eu:Exclusive", "app/eu", "exclusive", ["*"]),
        ("app/eu:SHARED", "app/eu", "shared", ["*"]),
        ("app/eu:Optimistic=deploy", "app/eu", "optimistic", ["deploy"]),
        ("app/eu=deploy,rollback", "app/eu", "exclusive", ["deploy", "rollback"]),
        ("app/eu:exlusive:shared", "app/eu:exlusive", "shared", ["*"]),
        ("table/day~3d2030-01-31:exclusive", "table/day~3d2030-01-31", "exclusive", ["*"]),
        ("user/ann:exclusive=2fa", "user/ann", "exclusive", ["2fa"]),
    ],
)
def test_a_scope_option_is_split(text, scope, mode, actions, tenant):
    [entry] = tenant.cli_json("lease", "acquire", "--scope", text)["write_set"]
    assert (entry["scope"], entry["mode"], entry["actions"]) == (scope, mode, actions)


@pytest.mark.matrix_except("image/api:latest")
@pytest.mark.parametrize(
    "scope", [DIGEST, "aws/arn:aws:iam::123:role/ci", "image/api:latest", "db/main:5432"]
)
def test_a_colon_stays_part_of_a_name(scope, tenant):
    assert tenant.cli_json("lease", "acquire", "--scope", scope)["write_set"][0]["scope"] == scope


@pytest.mark.matrix_except("Exclusive-*", "exlusive-*")
@pytest.mark.parametrize(
    ("mode", "exit_code"), [("Exclusive", 3), ("exlusive", 2), ("excl", 2), ("share", 2), ("optimisitc", 2)]
)
def test_a_misspelled_mode_does_not_bypass_the_holder(mode, exit_code, tenant):
    tenant.new_run().acquire("app/eu")
    result = tenant.cli("lease", "exec", "--scope", f"app/eu:{mode}", "--", "echo", "ran")
    assert (result.returncode, result.stdout) == (exit_code, "")


def test_a_partition_name_is_rejected_with_both_readings(tenant):
    result = tenant.cli("lease", "acquire", "--scope", "table/day=2030-01-31")
    assert result.returncode == 2
    assert "table/day~3d2030-01-31:exclusive" in result.stderr
    assert "table/day:exclusive=2030-01-31" in result.stderr


def test_the_cli_converts_a_name_to_a_valid_id(binaries, tenant):
    for name, resource in IDS.items():
        assert binaries.cli("resource", "id", name).stdout.strip() == resource
    for resource in set(IDS.values()):
        assert tenant.run.acquire(resource)["state"] == "held"
    pattern = binaries.cli("resource", "id", "site/lib/*.js", check=False)
    assert (pattern.returncode, pattern.stdout) == (2, "") and "`site/lib/**`" in pattern.stderr


@pytest.mark.matrix_except("site/Read Me.md-*", "site/lib/-*")
@pytest.mark.parametrize(("name", "suggestion"), [*IDS.items(), *PATHS.items()])
def test_a_rejected_name_comes_with_the_scope_to_send(name, suggestion, tenant):
    write_set = [{"scope": name, "mode": "exclusive"}]
    response = tenant.run.send("POST", "/v1/leases", {"write_set": write_set})
    assert (response.status_code, response.json()["error"]) == (400, "invalid_resource")
    assert suggestion in response.text
    result = tenant.cli("lease", "acquire", "--scope", name)
    assert result.returncode == 2
    assert suggestion in result.stderr


@pytest.mark.matrix_except("acquire-*")
@pytest.mark.parametrize(("other", "noted"), [("site/lib/app.js", True), ("site/library", False)])
@pytest.mark.parametrize("command", ["plan", "acquire", "exec"])
def test_a_directory_beside_its_file_gets_a_note(command, other, noted, tenant, tmp_path):
    jobs = [{"name": s, "write_set": [{"scope": s, "mode": "exclusive"}]} for s in ("site/lib", other)]
    (tmp_path / "plan.json").write_text(json.dumps({"jobs": jobs}))
    scopes = ["--scope", "site/lib", "--scope", other]
    args = {
        "plan": ["plan", tmp_path / "plan.json"],
        "acquire": ["lease", "acquire", *scopes],
        "exec": ["lease", "exec", *scopes, "--", "true"],
    }
    result = tenant.cli(*args[command])
    assert result.returncode == 0, result.stderr
    assert ("site/lib/**" in result.stderr) == noted


def test_an_explicit_mode_keeps_a_final_colon_and_gets_a_note(tenant):
    result = tenant.cli("lease", "acquire", "--scope", "app/eu::shared")
    [lease] = tenant.leases()
    assert [(entry["scope"], entry["mode"]) for entry in lease["write_set"]] == [("app/eu:", "shared")]
    assert "the scope is `app/eu:`" in result.stderr


@pytest.mark.matrix_except("site/Read~20Me.md")
@pytest.mark.parametrize("scope", ["site/Read~20Me.md", "site/draft~", "site/~2F", "app/eu:Exclusive"])
def test_a_valid_id_is_never_rewritten(scope, tenant):
    assert tenant.run.acquire(scope)["write_set"][0]["scope"] == scope
    rival = tenant.new_run().token
    result = tenant.cli("lease", "acquire", "--scope", f"{scope}:exclusive", RINGFENCE_TOKEN=rival)
    assert result.returncode == 3, result.stderr
