"""Values that an earlier release has pickled or digested keep their meaning after a class has moved."""

import subprocess
import sys
from typing import Any

from ringfence import Scope
from ringfence._values.encoding import Encoder

RELEASED = {
    "_attempt": "Attempt",
    "_planned_jobs": "PlannedJob",
    "_store": "IntentStore",
    "_stream": "Batch",
    "_strict.history": "History HistoryWrite",
    "_types": "Approval Operation Plan Scope",
    "agents._calls": "FailedCall Refused ToolCall UnappliedCall Unfinished",
    "guard._claim": "Claim ExternalEffect UnknownEffect",
    "guard._messages": "Request Response",
    "guard._recovery": "Reseeded",
    "guard._rejection": "Rejection",
    "guard._route": "Route",
}


def test_a_new_process_unpickles_the_released_classes():
    classes = [(f"ringfence.{module}", name) for module, names in RELEASED.items() for name in names.split()]
    # The first one is in a package that no longer exists, and nothing has imported the SDK yet.
    classes.sort(key=lambda each: "_strict" not in each[0])
    program = f"""
import pickle
for module, name in {classes}:
    kind = pickle.loads(f"c{{module}}\\n{{name}}\\n.".encode())
    assert (kind.__module__, kind.__name__) == (module, name)
    assert pickle.loads(pickle.dumps(kind)) is kind
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_an_argument_keeps_its_released_tag():
    assert Encoder().encode(Scope("a"), Any, "")["$python"] == "ringfence._types.Scope"
