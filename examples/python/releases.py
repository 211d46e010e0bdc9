"""A target service in Python that stores which artifact each release points to.

The guard runs in the service's PostgreSQL database. The service only verifies signatures and parses requests.

    cat crates/guard/sql/*.sql | psql -1 -v ON_ERROR_STOP=1 -d releases -f -    # to upgrade: only new files
    pip install -r examples/python/requirements.txt
    curl -o jwks.json http://127.0.0.1:7101/.well-known/jwks.json
    python examples/python/releases.py --database 'dbname=releases' --jwks jwks.json

Add `--cluster URL --token TOKEN` to reject revoked leases and withdrawn approvals before they expire.
"""

import argparse
import json
import logging
import re
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import fences
import psycopg
import store
from attempts import Verifier, build_attempt, expected_etag
from problems import Json, Problem, guard_errors
from store import Response

MAX_BODY_BYTES = 64 * 1024
RELEASE_ID = re.compile(r"(?!\.\.?$)[A-Za-z0-9._~:@+-]{1,128}")
# A digest, a full commit ID or an exact version.
IMMUTABLE = re.compile(r"sha256:[0-9a-fA-F]{64}|[0-9a-fA-F]{40}|[0-9]+\.[0-9]+\.[0-9]+")


def unique_members(pairs: list[tuple[str, object]]) -> Json:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise Problem(400, "duplicate_field")
    return members


def parse_command(body: bytes) -> Json:
    try:
        command = json.loads(body, object_pairs_hook=unique_members)
    except (ValueError, RecursionError) as error:
        raise Problem(400, "malformed_json") from error
    if not isinstance(command, dict) or not isinstance(command.get("artifact"), str):
        raise Problem(400, "invalid_field", field="artifact", detail="`artifact` must be a string")
    if unknown := command.keys() - {"artifact"}:
        raise Problem(400, "unknown_field", field=min(unknown))
    if "\0" in command["artifact"]:
        raise Problem(400, "invalid_field", field="artifact", detail="`artifact` cannot contain NUL")
    if not IMMUTABLE.fullmatch(command["artifact"]):
        raise Problem(422, "mutable_reference", field="artifact")
    return command


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int, dsn: str, verifier: Verifier) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.dsn = dsn
        self.verifier = verifier

    def connect(self) -> psycopg.Connection:
        # Prepared statements fail behind a transaction-mode pooler that does not track them.
        return psycopg.connect(self.dsn, autocommit=True, prepare_threshold=None)


class Handler(BaseHTTPRequestHandler):
    """GET and PUT /v1/releases/{id}, with the body {"artifact": "sha256:..."}."""

    server: Server

    def do_GET(self) -> None:
        self._respond(self._get)

    def do_PUT(self) -> None:
        self._respond(self._put)

    def _get(self) -> Response:
        with self.server.connect() as database:
            return store.read(database, self._release())

    def _put(self) -> Response:
        command, release = parse_command(self._body()), self._release()
        attempt = build_attempt(self.server.verifier, self.headers, f"release/{release}", "deploy", command)
        with self.server.connect() as database:
            return store.Deploy(database, release, command, attempt, expected_etag(self.headers)).run()

    def _release(self) -> str:
        parent, _, name = self.path.partition("?")[0].rpartition("/")
        if parent != "/v1/releases":
            raise Problem(404, "not_found")
        if not RELEASE_ID.fullmatch(release := unquote(name)):
            detail = "a release ID has 1 to 128 characters from `A-Z a-z 0-9 . _ ~ : @ + -`"
            raise Problem(400, "invalid_resource", detail=detail)
        return release

    def _body(self) -> bytes:
        length = self.headers.get("Content-Length", "")
        if not re.fullmatch(r"[0-9]{1,18}", length):
            raise Problem(400, "malformed_json", detail="send a body with `Content-Length`")
        if int(length) > MAX_BODY_BYTES:
            raise Problem(413, "body_too_large", detail=f"the limit is {MAX_BODY_BYTES} bytes")
        return self.rfile.read(int(length))

    def _respond(self, handle: Callable[[], Response]) -> None:
        try:
            with guard_errors():
                response = handle()
        except Problem as problem:
            response = problem_response(problem)
        except psycopg.Error:
            logging.exception("the database failed")
            # The connection may have been lost during the commit.
            detail = "the database failed; retry with the same idempotency key"
            response = problem_response(Problem(503, "outcome_uncertain", detail=detail))
        self.send_response(response.status)
        for name, value in response.headers.items():
            self.send_header(name, value)
        if response.outcome:
            self.send_header("ringfence-outcome", response.outcome)
            self.send_header("idempotency-replayed", json.dumps(response.outcome == "replayed"))
        self.send_header("content-length", str(len(response.body)))
        self.end_headers()
        self.wfile.write(response.body)


def problem_response(problem: Problem) -> Response:
    body = problem.body
    if body["error"] in ("stale_version", "stale_fence"):
        # A person, not an agent, decides between two conflicting deployments.
        body = body | {"resolver": "human"}
    headers = {"content-type": "application/problem+json", "cache-control": "no-store"}
    return Response(problem.status, headers, json.dumps(body).encode())


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--database", required=True, help="PostgreSQL connection string.")
    parser.add_argument("--jwks", required=True, type=Path, help="File with the cluster's public keys.")
    parser.add_argument("--tenant", default="default", help="Tenant of the grants. Default: default.")
    parser.add_argument("--port", type=int, default=0, help="Loopback port. Default: any free port.")
    parser.add_argument("--cluster", help="Comma-separated node URLs. Requires --token.")
    parser.add_argument("--token", help="Token of the tenant with the `target` role. Requires --cluster.")
    arguments = parser.parse_args()
    if bool(arguments.cluster) != bool(arguments.token):
        parser.error("--cluster and --token must be used together")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    verifier = Verifier(json.loads(arguments.jwks.read_bytes()), arguments.tenant)
    server = Server(arguments.port, arguments.database, verifier)
    with server.connect() as database:
        database.execute(store.TABLE)
    print(f"listening http://127.0.0.1:{server.server_port}", flush=True)
    if arguments.token:
        # The follower runs on the main thread, so that the service stops if the follower does.
        threading.Thread(target=server.serve_forever, daemon=True).start()
        fences.follow(arguments.cluster.split(","), arguments.token, arguments.database, verifier)
    else:
        server.serve_forever()


if __name__ == "__main__":
    main()
