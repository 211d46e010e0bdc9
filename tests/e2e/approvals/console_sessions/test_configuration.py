"""A node with invalid console, OIDC or webhook settings does not start, and names the problem."""

import base64

import pytest

GROUP = {"group": "sre", "tenant": "default", "roles": ["admin"]}
OIDC = {"issuer": "https://id.example.com", "client_id": "ringfence", "groups": [GROUP]}
WEBHOOK = {"name": "pager", "url": "https://hooks.example.com/private-path", "secret_file": "good.secret"}
FILES = {
    "good.secret": "whsec_" + base64.b64encode(b"s" * 32).decode(),
    "short.secret": "whsec_" + base64.b64encode(b"s" * 8).decode(),
    "text.secret": "private-text, not base64",
    "empty": "",
}


def without(table, key):
    return {name: value for name, value in table.items() if name != key}


def webhook(**changes):
    return {"webhooks": [WEBHOOK | changes]}


def oidc(**changes):
    return {"oidc": OIDC | changes}


CASES = [
    ({"console.url": "ringfence.example.com"}, ["console.url"]),
    ({"console.url": "https://example.com/v1"}, ["console.url", "prefix"]),
    ({"console.session_hours": 0}, ["session_hours"]),
    ({"console.session_hours": 169}, ["session_hours", "168"]),
    ({"console.enable": False}, ["enable"]),
    (oidc(issuer="http://id.example.com"), ["issuer", "https"]),
    (oidc(client_secret_file="missing"), ["missing"]),
    (oidc(ca_file="empty"), ["empty"]),
    (oidc(groups=[]), ["groups"]),
    (oidc(groups=[GROUP | {"roles": []}]), ["roles"]),
    (oidc(groups=[GROUP | {"roles": ["operator"]}]), ["sre", "approver"]),
    (oidc(groups=[GROUP | {"tenant": "two words"}]), ["tenant"]),
    ({"oidc": without(OIDC, "client_id")}, ["client_id"]),
    (webhook(url="http://hooks.example.com/private-path"), ["pager", "https"]),
    (webhook(url="hooks.example.com/private-path"), ["pager", "url"]),
    (webhook(url_file="empty"), ["pager", "url_file"]),
    (webhook(secret_file="missing"), ["missing"]),
    (webhook(secret_file="short.secret"), ["short.secret", "24"]),
    (webhook(secret_file="text.secret"), ["text.secret", "whsec_"]),
    (webhook(format="teams"), ["teams", "slack"]),
    (webhook(events=["approval.created"]), ["approval.created", "approval.pending"]),
    ({"webhooks": [without(WEBHOOK, "url")]}, ["pager", "url"]),
    ({"webhooks": [without(WEBHOOK, "secret_file")]}, ["pager", "secret_file"]),
    ({"webhooks": [WEBHOOK, WEBHOOK]}, ["pager"]),
]


@pytest.mark.matrix_except("console.url", "*-https", "sre-approver", "*.secret-*", "pager-secret_file")
@pytest.mark.parametrize(("config", "words"), CASES, ids=["-".join(words) for _, words in CASES])
def test_invalid_settings_are_rejected(make_cluster, config, words):
    cluster = make_cluster(1, config=config, start=False)
    for name, text in FILES.items():
        (cluster.directory / name).touch(0o600)
        (cluster.directory / name).write_text(text)

    message = cluster.nodes[0].startup_error().replace(str(cluster.directory), "")

    assert all(word in message for word in words), message
    assert "private-" not in message
