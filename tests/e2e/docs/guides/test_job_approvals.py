"""The Python programs in docs/guides/job-approvals.md. test_rust_guides.py runs its Rust worker."""

from ..pages import blocks
from . import runs
from .test_jobs import serve_shop

PAGE = "guides/job-approvals.md"


@runs("refund.py", "ready.py")
def test_a_paused_job_continues_after_its_approval(guide):
    serve_shop(guide)
    # The shop's responses have no final newline.
    guide.run("refund.py", command=blocks(PAGE, "sh")[0], output=blocks(PAGE, "text")[0].rstrip())
    guide.run("ready.py", output="")
