"""Keeps the module name with which a public class was released, wherever its source moves.

That name is part of pickles, of stored results and of the digest of a step's arguments.
"""

import sys
from types import ModuleType


def keep_module(name: str, *classes: type) -> None:
    # Unpickling imports the module's package first, which may be gone too.
    package = name.rpartition(".")[0]
    sys.modules.setdefault(package, ModuleType(package))

    for kind in classes:
        module = sys.modules.setdefault(name, sys.modules[kind.__module__])
        setattr(module, kind.__name__, kind)
        kind.__module__ = name
