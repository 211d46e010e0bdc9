"""The tests of earlier releases that fail with the current SDKs, and why."""

from collections.abc import Sequence
from dataclasses import dataclass

from .runners import Result


@dataclass(frozen=True)
class ExpectedFailure:
    """`error` is part of the failure's message, so that the entry does not hide another failure."""

    release: str
    suite: str
    test: str
    error: str
    reason: str

    def matches(self, result: Result) -> bool:
        return result.test == self.test and result.error is not None and self.error in result.error


ROLLS_BACK = "undoes the write, keeps the fence and frees the key"
REWORDED = "The error has the same class, with the wording that the SDKs now share."
NAME_USED_TWICE = (
    "The test uses a step's name twice. That error now outlasts the attempt, as it can skip a write."
)
RUNNING_NAME = (
    "The test expects a stuck job. A call of a step that is still running now ends only its attempt."
)
ROUTE_VECTORS = "The test calls a private function, and expects values that are no longer stored."
PROBES_COUNTED = "The test counts the lookups, which now include a few probes."
SERVICES = [
    ("django", "python", "django_async django_rest django_views"),
    ("fastapi_sql", "python", "fastapi_sqlalchemy fastapi_sqlmodel"),
    ("fastapi", "python", "fastapi_asyncpg fastapi_psycopg"),
    ("python", "python", "flask_session starlette_psycopg"),
    ("express", "typescript", "express express4"),
    ("prisma", "typescript", "prisma"),
    ("fastify", "typescript", "fastify"),
    ("typescript", "typescript", "drizzle hono http"),
    ("other", "rust", "axum"),
]
# The Python driver of 0.1.6 passes an empty `routing`, which turns probes off.
PROBING = [
    ("0.1.5", "python"),
    *((release, sdk) for release in ("0.1.5", "0.1.6") for sdk in ("typescript", "rust")),
]

# No correct program is affected: the test depends on an internal detail, or on how a mistake was reported.
JUSTIFIED = [
    ExpectedFailure(
        "0.1.1",
        "python-once",
        "sdk_python.test_once.test_result_that_the_cluster_cannot_store_still_succeeds",
        "DID NOT RAISE Gone",
        "The first call returns a result that cannot be stored, instead of raising. Its replay still raises.",
    ),
    ExpectedFailure(
        "0.1.1",
        "python-once",
        "sdk_python.test_once.test_bad_slot_command_or_store_runs_nothing",
        "not enough values to unpack",
        "The test corrupts a key file that a rejected call left behind. Such a call now writes no file.",
    ),
    ExpectedFailure(
        "0.1.1",
        "python-guard",
        "sdk_guard.library.test_vectors.test_grants",
        "no attribute '_settings'",
        "The test sets the clock through a private attribute. The tests of 0.1.2 check the same vectors.",
    ),
    ExpectedFailure(
        "0.1.1",
        "python-guard",
        "sdk_guard.library.test_routes.test_input_outside_the_fingerprint_is_rejected",
        "DID NOT RAISE ConfigurationError",
        "A path parameter that the command omits is added to the fingerprint, so the route is now valid.",
    ),
    ExpectedFailure(
        "0.1.1",
        "typescript-guard",
        "guard > routes > mistakes in a declaration fail at startup",
        "Missing expected exception",
        "A path parameter that the command omits is added to the fingerprint, so the route is now valid.",
    ),
    ExpectedFailure(
        "0.1.1",
        "typescript-guard",
        f"guard > transactions > an error status {ROLLS_BACK}",
        "409 null",
        "The client gets the handler's error status instead of 500. The write is still rolled back.",
    ),
    *(
        ExpectedFailure(
            "0.1.1",
            "typescript-guard",
            f"guard > transactions > a {statement} by the handler {ROLLS_BACK}",
            "500 unhandled",
            "The statement now throws in the handler, so the application's error handler sends the 500.",
        )
        for statement in ("commit", "rollback")
    ),
    *(
        ExpectedFailure(
            release,
            "typescript-guard",
            f"guard > transactions > a lost connection {ROLLS_BACK}",
            "503 busy",
            "A lost connection is temporary, so the caller gets a retryable 503 instead of 500.",
        )
        for release in ("0.1.1", "0.1.2")
    ),
    ExpectedFailure(
        "0.1.2",
        "typescript-guard",
        "guard > startup > another default isolation level works, and is reported for a transaction function",
        "a version that a restore may have lost",
        "The write succeeds with a warning, because it counts its own versions in a reseeded database.",
    ),
    ExpectedFailure(
        "0.1.1",
        "typescript-client",
        "transport > resumes a stream after its last complete revision, on a node that still has it",
        "revision_compacted",
        "The mock omits `Content-Type: text/event-stream`, which nodes send and the client now requires.",
    ),
    *(
        ExpectedFailure(
            "0.1.1",
            f"services-{suite}",
            f"sdk_guard.test_collide.test_scenarios_without_approval[{example}]",
            "assert ({'safe', 'skipped'}, 'safe') ==",
            "`collide` has new scenarios, which it skips because the release's file does not configure them.",
        )
        for suite, example in [("fastapi", "fastapi"), ("django", "django"), ("other", "express")]
    ),
    *(
        ExpectedFailure(
            "0.1.2",
            f"conformance-{suite}",
            f"conformance.test_conformance.test_json_writes[{language}/{service}]",
            "{'revoked': 'skipped'}",
            "The test lists the skipped scenarios, and `collide` has a new one. Its exit code is still 0.",
        )
        for suite, language, services in SERVICES
        for service in services.split()
    ),
    *(
        ExpectedFailure(
            "0.1.2",
            "typescript-guard",
            f"guard > transactions > a version that middleware has read is not accepted, with alone: {alone}",
            "reading 'detail'",
            "Such a version is accepted as in 0.1.1, unless another write may have replaced it.",
        )
        for alone in ("false", "true")
    ),
    ExpectedFailure(
        "0.1.1",
        "python-guard",
        "sdk_guard.library.test_asgi.test_command_has_secrets_sorted_sets_and_no_defaults_for_patch",
        "{'password': {'sha256':",
        "A preview shows a secret's digest, as 0.1.2 promises. Keys and approvals of the plain command still "
        "match, which test_command_forms.py checks.",
    ),
    ExpectedFailure(
        "0.1.2",
        "typescript-client",
        "an attempt without effect, with a store, > keeps its slot and approval after GraphInterrupt",
        "OutcomeUnknown",
        "0.1.1 did not run the function again, and the result that cannot repeat an effect wins.",
    ),
    *(
        ExpectedFailure(
            "0.1.2",
            "python-failures",
            f"sdk_python.test_processes.test_sigterm_{test}",
            error,
            "SIGTERM revokes the lease instead of releasing it, so the next holder learns of it.",
        )
        for test, error in [
            *(
                (f"releases_the_lease_and_keeps_the_exit_status[{holder}]", "'revoked' == 'released'")
                for holder in ("sync", "asyncio", "jobs", "thread")
            ),
            ("ends_the_process_if_the_cluster_hangs", "'/v1/leases/cancel' in"),
        ]
    ),
    *(
        ExpectedFailure(
            "0.1.2",
            "python-api",
            f"sdk_python.test_adapters.test_first_request_to_another_origin_is_not_sent[{library}]",
            "assert [Received(",
            "A second origin may be a replica, so it gets a probe, which has no credential and no body.",
        )
        for library in ("httpx", "httpx-async", "httpx2", "httpx2-async", "requests")
    ),
    ExpectedFailure(
        "0.1.2",
        "python-api",
        "sdk_python.test_transparent.test_only_a_retry_without_a_new_key_is_recognized[True-2]",
        "assert 1 == 2",
        "The retry of a write of unknown outcome keeps its key, and no longer writes twice.",
    ),
    *(
        ExpectedFailure(
            "0.1.2",
            "python-concurrency",
            f"sdk_python.test_concurrency.test_multiprocessing[{method}]",
            "-15 False",
            "After SIGTERM, the lease of a joined run expires, as in 0.1.1. A release hid the interruption.",
        )
        for method in ("fork", "spawn", "forkserver")
    ),
    ExpectedFailure(
        "0.1.2",
        "python-once",
        "sdk_python.test_once_types.test_instance_that_is_not_a_value_needs_a_command",
        "DID NOT RAISE",
        "The method runs with a warning, because 0.1.1 accepted it.",
    ),
    ExpectedFailure(
        "0.1.3",
        "python-retries",
        "sdk_python.test_retries.test_lost_write_keeps_its_key_unless_it_was_overwritten[POST-aba]",
        "set Idempotency-Key",
        "The test expects a wrong result: the last of on, off and on was replayed, which left it off.",
    ),
    ExpectedFailure(
        "0.1.3",
        "typescript-client",
        "a write without a key > does not pass its key to another write or a preview",
        "is not its immediate retry",
        "After another write, an equal one may be a new action, which the replay swallowed. It needs a key.",
    ),
    *(
        ExpectedFailure("0.1.4", "typescript-client", *entry)
        for entry in [
            ("the write of a step (guard) > is the only one that is sent", "has its own key", REWORDED),
            ("the write of a step (gateway) > is the only one that is sent", "has its own key", REWORDED),
            ("a step > can have a run-once call as its one write", "has already made a write", REWORDED),
            ("a worker > is told first what can settle an unknown write", "call the step again", REWORDED),
            (
                "a step > has one name and one input, and replays the types of its result",
                "twice in an earlier attempt",
                NAME_USED_TWICE,
            ),
        ]
    ),
    *(
        ExpectedFailure(
            "0.1.4", "python-strict-test_steps", f"sdk_python.strict.test_steps.test_{test}[guard]", *rest
        )
        for test, *rest in [
            ("names_and_arguments_are_checked", "twice in an earlier attempt", NAME_USED_TWICE),
        ]
    ),
    *(
        ExpectedFailure("0.1.4", "python-strict-other", f"sdk_python.strict.test_{test}", *rest)
        for test, *rest in [
            (
                "lookups.test_step_costs_three_events_and_lookups_are_batched[guard]",
                "102 == (3 * 51)",
                "A step costs two requests, as another test of that release expects.",
            ),
        ]
    ),
    *(
        ExpectedFailure(
            release,
            "typescript-guard",
            f"guard > joins > a handler that {test}",
            "200 created",
            "The test expects a wrong result: a handler that leaves its resource unchanged now succeeds, "
            "as it does for a person and in Python. It still runs once.",
        )
        for release, test in [
            ("0.1.5", "uses only another database fails, and does not run again"),
            ("0.1.6", "uses only another database has an unknown outcome, and does not run again"),
            ("0.1.6", "returns early blocks no later write"),
        ]
    ),
    *(
        ExpectedFailure(
            release,
            "python-guard",
            "sdk_guard.library.test_setup.test_service_starts_if_its_database_cannot_be_checked_yet",
            "_screening.py",
            "The test expects an empty log, but a guard without `unguarded` now warns.",
        )
        for release in ("0.1.2", "0.1.3", "0.1.4", "0.1.5")
    ),
    *(
        ExpectedFailure(
            release,
            "python-guard",
            "sdk_guard.library.test_replays.test_replayed_headers_match_the_vectors",
            "ringfence-resource",
            "The test allows no further header, but a replay now names its resource.",
        )
        for release in ("0.1.3", "0.1.4", "0.1.5")
    ),
    *(
        ExpectedFailure(
            "0.1.5",
            "python-protected-other",
            "sdk_guard.protected.test_second_connections."
            f"test_a_retry_does_not_repeat_a_write_that_the_guard_cannot_see[{versioned}]",
            "409 == 500",
            "A write that may have escaped is now unknown. After the stored 500, a job repeated it.",
        )
        for versioned in (True, False)
    ),
    *(
        ExpectedFailure("0.1.5", "jobs-test_python", f"jobs.test_python_{test}", *rest)
        for test, *rest in [
            (
                "language.test_step_counts_as_running_before_the_cluster_knows_of_it[guard]",
                "KeyError: 'attention'",
                RUNNING_NAME,
            ),
            ("libraries.test_routes_match_the_vectors", "parts_of()", ROUTE_VECTORS),
        ]
    ),
    *(
        ExpectedFailure("0.1.5", "typescript-client", f"a step > {test}", *rest)
        for test, *rest in [
            ("counts as running before the cluster knows of it", "Missing expected rejection", RUNNING_NAME),
            ("records the routes of the shared vectors", "x-pool", ROUTE_VECTORS),
        ]
    ),
    ExpectedFailure(
        "0.1.5",
        "jobs-test_routes",
        "jobs.test_routes.test_routes_are_compared_once_and_a_failure_does_not_stop_the_write[rust-guard]",
        "503",
        "The mock fails the first request, which is now the write. Rust probes with a token only afterwards.",
    ),
    ExpectedFailure(
        "0.1.4",
        "python-strict-other",
        "sdk_python.strict.test_lookups.test_credentials_of_a_write_reach_only_its_origin[guard]",
        "== [True, False]",
        PROBES_COUNTED,
    ),
    *(
        ExpectedFailure(
            release,
            "jobs-other",
            f"jobs.test_lookups.test_lookups_are_batched[{sdk}-guard]",
            "8 == 2",
            PROBES_COUNTED,
        )
        for release, sdk in PROBING
    ),
    *(
        ExpectedFailure(
            release,
            "typescript-guard",
            f"guard > lookupRoutes > {framework} lets the route's own guard answer",
            "strictly unequal",
            "The test tells two guards of one database apart by their IDs, which now name that database.",
        )
        for release in ("0.1.4", "0.1.5", "0.1.6")
        for framework in ("Express 4", "Express 5", "Fastify", "Hono")
    ),
    *(
        ExpectedFailure(
            "0.1.7",
            "agent-jobs-other",
            f"agent_jobs.test_finishing.test_the_refusal_of_an_undeclared_route_does_not_settle_a_lost_write[{sdk}]",
            "== 'OutcomeUnknown'",
            "The test expects a stuck job. The guard now answers the lookup of a write that it has refused.",
        )
        for sdk in ("python", "typescript")
    ),
    *(
        ExpectedFailure(
            "0.1.7",
            "agent-jobs-other",
            f"agent_jobs.{test.format(sdk)}",
            f"{result}'.endswith",
            "The test expects the notice of a lost response. The model now gets the tool's own result.",
        )
        for test, result in [
            ("test_finishing.test_the_model_gets_no_response_that_a_lookup_has_found[{}-False]", "98765"),
            ("test_notices.test_the_model_gets_no_response_of_the_gateway[{}]", "row 1 pay"),
            ("test_positions.test_a_lookup_names_the_resource_that_no_428_has_named[{}]", '"costs 90"'),
        ]
        for sdk in ("python", "typescript")
    ),
    *(
        ExpectedFailure(
            f"0.1.{patch}",
            "python-guard",
            "sdk_guard.library.test_asgi.test_async_handler_with_a_blocking_session_is_reported",
            "version was not checked",
            "The test expects an error for an async handler with a synchronous session, which now runs.",
        )
        for patch in range(1, 8)
    ),
    *(
        ExpectedFailure(
            "0.1.7",
            "typescript-guard",
            f"guard > positions > {framework}: "
            "only an agent's read gets a position, and a person pays nothing",
            ";1000000",
            "The test compares a direct read's whole header. It has gained an item, which SDKs ignore.",
        )
        for framework in ("Express", "Fastify", "Hono", "node:http")
    ),
]

# A correct program of the release no longer works. Fix the SDK, and then remove the entry.
KNOWN_REGRESSIONS: list[ExpectedFailure] = []

EXCEPTIONS = [*JUSTIFIED, *KNOWN_REGRESSIONS]


def problems(results: Sequence[Result], expected: Sequence[ExpectedFailure]) -> list[str]:
    """Return the differences between a suite's results and its expected failures."""
    found = [
        f"{result.test} failed: {result.error}"
        for result in results
        if result.error is not None and not any(failure.matches(result) for failure in expected)
    ]
    found += [
        f"{failure.test} no longer fails with {failure.error!r}; remove its entry from exceptions.py"
        for failure in expected
        if not any(map(failure.matches, results))
    ]
    if not any(result.error is None for result in results):
        found.append("no test passed")
    return found
