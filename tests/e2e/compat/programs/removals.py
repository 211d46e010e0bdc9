"""The previous release's guide programs that use a removed feature, and the upgrade step for each."""

from collections.abc import Sequence
from dataclasses import dataclass

from .runner import Result


@dataclass(frozen=True)
class Removal:
    """`error` is the part of the failure that names the removed call. The changelog must contain `step`."""

    module: str
    test: str
    error: str
    step: str

    def matches(self, result: Result) -> bool:
        return result.test == self.test and result.error is not None and self.error in result.error


# List a program only if it fails at its first call, before any write. Otherwise, fix the product.
REMOVALS = [
    Removal("superseded", "test_script[with_store.py]", "intent stores were removed", "`IntentStore`"),
    *(
        Removal(module, test, "neither read nor written through the SDK", "neither reads nor writes")
        for module, test in [
            ("planning", "test_jobs_share_a_pool"),
            ("readmes", "test_quickstart[sdk/python-python]"),
            ("readmes", "test_quickstart[sdk/typescript-js]"),
        ]
    ),
    *(
        Removal(module, test, "unexpected keyword argument 'commits'", "`commits`")
        for module, test in [
            ("guard_python", "test_existing_application"),
            ("guard_python", "test_flask_on_a_table_that_alembic_protects"),
            ("guard_python", "test_a_single_route"),
            ("guard_python", "test_alembic_protects_a_table_with_a_transaction_per_migration"),
            ("guard_python", "test_the_retry_loop_loses_no_edit"),
            ("summaries", "test_an_approver_sees_a_cascade_before_it_happens"),
        ]
    ),
    *(
        Removal("guard_typescript", test, "`redirect` was removed", "`redirect`")
        for test in [
            "test_existing_handlers_on_a_protected_table",
            "test_a_proxy_gives_a_service_layer_the_transaction",
            "test_the_retry_loop_loses_no_edit",
        ]
    ),
    # This one imports the same `setup.ts`, but its test reporter does not print the error.
    Removal("guard_typescript", "test_local_grants_need_no_cluster", "'test failed'", "`redirect`"),
    # The service rejects the agent's first write. These tests do not print its error.
    *(
        Removal("rust_guard", test, error, "pool_options()")
        for test, error in [
            ("test_a_write_from_before_an_edit_is_rejected", "== 0"),
            ("test_the_agent_reads_again_after_a_persons_edit", "waiting until the agent writes"),
        ]
    ),
    Removal("superseded", "test_script[jobs.py]", "has no attribute 'run_jobs'", "`run_jobs`"),
    Removal("superseded", "test_script[jobs.ts]", "runJobs is not a function", "`runJobs`"),
]


def problems(results: Sequence[Result], removals: Sequence[Removal]) -> list[str]:
    """Return the differences between the results of a module and its removals."""
    found = [
        f"{result.test} failed: {result.error}"
        for result in results
        if result.error is not None and not any(removal.matches(result) for removal in removals)
    ]
    found += [
        f"{removal.test} does not fail with {removal.error!r}; correct its entry in removals.py"
        for removal in removals
        if not any(map(removal.matches, results))
    ]
    return found if results else [*found, "no test has run"]
