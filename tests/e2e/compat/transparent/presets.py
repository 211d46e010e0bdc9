"""Writes in the protocol of each preset."""

from ..shop import FORM, Write

# The default upstream name of each preset.
PRESETS = {
    "s3": "files",
    "git": "code",
    "kubernetes": "k8s",
    "terraform": "states",
    "github": "github",
    "stripe": "stripe",
}
SECRET_FILES = ["files.id", *(f"{name}.secret" for name in PRESETS.values())]
BRANCH, COMMIT = "refs/heads/topic", "1" * 40


def _git_section(line: str) -> str:
    return f"{len(line) + 5:04x}{line}\n0000"


def ref_listing(name: str) -> tuple[str, str]:
    """Return the path and the content of a repository's listing of refs."""
    content = _git_section("# service=git-upload-pack") + _git_section(f"{COMMIT} {BRANCH}\0ofs-delta")
    return f"/code/Acme/{name}.git/info/refs?service=git-upload-pack", content


def branch_deletion(name: str, commit: str = COMMIT) -> Write:
    body = _git_section(f"{commit} {'0' * 40} {BRANCH}")
    headers = {"Content-Type": "application/x-git-receive-pack-request"}
    return Write(f"/code/Acme/{name}.git/git-receive-pack", body, headers)


def preset_writes(name: str) -> list[Write]:
    """Return writes whose paths contain `name`."""
    batch = "<Delete><Object><Key>a</Key></Object><Object><Key>b/c</Key></Object></Delete>"
    maps = f"/k8s/api/v1/namespaces/{name}/configmaps"
    return [
        Write(f"/files/{name}/a%20b.txt", "text", {"X-Amz-Meta-Owner": "ada"}, "PUT"),
        Write(f"/files/{name}?delete", batch, {"Content-Type": "application/xml"}),
        branch_deletion(name),
        Write(f"{maps}?fieldManager=agent", '{"metadata": {"name": "flags"}}'),
        Write(f"{maps}/flags", '{"data": {}}', {"Content-Type": "application/merge-patch+json"}, "PATCH"),
        # A save would need a lock.
        Write(f"/states/{name}/network", "", method="DELETE"),
        Write(f"/github/repos/Acme/{name}/issues", '{"title": "Disk full"}'),
        Write(f"/github/repos/Acme/{name}/contents/A.md", '{"branch": "main", "content": ""}', method="PUT"),
        Write(f"/stripe/v1/customers/cus_{name}", "metadata[tier]=gold", FORM),
        Write(f"/stripe/v1/charges/ch_{name}/refunds", "amount=500", FORM),
    ]
