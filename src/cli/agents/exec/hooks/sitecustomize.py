"""Makes Stripe's library trust the CA of `ringfence exec`. It has its own CA file and reads no variable."""

import os
import sys
from importlib.machinery import PathFinder

_DIRECTORY = os.path.dirname(os.path.abspath(__file__))


class _StripeFinder:
    """Sets `stripe.ca_bundle_path` when the library is imported."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> object:
        spec = PathFinder.find_spec(name) if name == "stripe" else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def exec_module(module: object) -> None:
            execute(module)  # type: ignore[arg-type]
            if "SSL_CERT_FILE" in os.environ:
                vars(module)["ca_bundle_path"] = os.environ["SSL_CERT_FILE"]

        spec.loader.exec_module = exec_module  # type: ignore[method-assign]
        return spec


def _run_shadowed() -> None:
    """Import the `sitecustomize` that Python would have found without this one."""
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != _DIRECTORY]
    if PathFinder.find_spec(__name__) is not None:
        del sys.modules[__name__]
        __import__(__name__)


sys.meta_path.insert(0, _StripeFinder)  # type: ignore[arg-type]
_run_shadowed()
