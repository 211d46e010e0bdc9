"""People and agents of two tenants use each TypeScript stack at once, with and without the guard."""

import subprocess

import pytest

from harness import REPOSITORY

STACKS = ["Express Prisma", "Express Prisma7", "Express pg", "Express Drizzle", "Fastify pg", "Hono pg"]


@pytest.mark.matrix_except("Express Prisma-0")
@pytest.mark.parametrize(
    ("case", "seed"),
    [
        *((case, 0) for case in STACKS),
        *(pytest.param(case, seed, marks=pytest.mark.long) for case in STACKS for seed in (1, 2)),
    ],
)
def test_only_acknowledged_writes_are_stored_and_each_under_its_own_tenant(case: str, seed: int) -> None:
    command = ["node", "test/guard/tenants.js", *case.split(), str(seed)]
    directory = REPOSITORY / "sdk/typescript"
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
