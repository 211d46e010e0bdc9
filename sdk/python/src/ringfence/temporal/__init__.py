"""Temporal activities that run as jobs. Needs the extra `temporal`.

In a file that defines a workflow, import this module within `workflow.unsafe.imports_passed_through()`.
"""

from ._activity import assigned
from ._assigner import assigner
from ._workflow import execute_job

__all__ = ["assigned", "assigner", "execute_job"]
