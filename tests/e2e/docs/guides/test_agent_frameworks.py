"""The programs in docs/guides/agent-frameworks.md. tests/e2e/jobs/examples runs its commands."""

import pytest

from . import runs


@pytest.mark.matrix
@runs("tools.py")
def test_each_framework_accepts_the_tool(guide):
    guide.env |= {"OPENAI_AGENTS_DISABLE_TRACING": "1", "PYDANTIC_AI_NO_BANNER": "1"}
    guide.run("tools.py")
