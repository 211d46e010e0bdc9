"""The chaos harness imports nothing of the state machine, so it has its own copies of two feature levels."""

import re

from harness import REPOSITORY

from .levels import NEWEST_LEVEL
from .releases import PREVIOUS

SOURCE = "chaos/src/run.rs"


def test_the_chaos_upgrade_leads_from_the_previous_level_to_the_newest():
    copies = dict(re.findall(r"const (\w+)_LEVEL: u64 = (\d+);", (REPOSITORY / SOURCE).read_text()))
    assert copies == {"PREVIOUS": str(PREVIOUS.level), "NEWEST": str(NEWEST_LEVEL)}, f"update {SOURCE}"
