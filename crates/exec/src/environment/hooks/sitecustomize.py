"""Sends requests for upstreams to `ringfence exec`, for libraries that ignore its variables.

Every Python process of the command loads this file. It therefore imports little until a library needs it,
and uses only the syntax of Python 3.6.
"""

import os
import sys
from functools import lru_cache, wraps
from importlib.machinery import PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_DIRECTORY = os.path.dirname(os.path.abspath(__file__))
_DEFAULT_PORTS = (80, 443)


class _Proxy:
    """The proxy of `exec`, and the hosts of its upstreams."""

    def __init__(self, url: str, hosts: "list[dict[str, Any]]") -> None:
        from base64 import b64encode
        from urllib.parse import urlsplit

        parts = urlsplit(url)
        self.url, self.hosts, self.address = url, hosts, (parts.hostname, parts.port)
        self.authorization = "Basic " + b64encode(f"{parts.username}:{parts.password}".encode()).decode()

    def serves(self, host: object, port: object) -> bool:
        name = str(host).lower().strip("[]").rstrip(".")
        ports = _DEFAULT_PORTS if port in _DEFAULT_PORTS else (port,)
        return (name, port) != self.address and any(
            (name == entry["name"] or (entry["hasBuckets"] and name.endswith("." + entry["name"])))
            and entry["port"] in (None, *ports)
            for entry in self.hosts
        )

    def open_tunnel(self, connection: "Any", host: str, port: int) -> None:
        target = f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"
        head = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nProxy-Authorization: {self.authorization}"
        connection.sendall(head.encode() + b"\r\n\r\n")
        # The client speaks first in the tunnel, so the buffer cannot take any of its bytes.
        with connection.makefile("rb") as response:
            status = response.readline().decode("latin-1").strip()
            while response.readline().strip():
                pass
        if status.split()[1:2] != ["200"]:
            raise ConnectionError(f"ringfence exec opened no tunnel to {target}: {status or 'no response'}")


@lru_cache(maxsize=1)
def _proxy() -> _Proxy:
    import json

    settings = json.loads(_SETTINGS)
    return _Proxy(settings["proxy"], settings["hosts"])


def _tunnelling(create_connection: "Any") -> "Any":
    """Wrap a function such as `socket.create_connection`, so that it reaches upstreams through the proxy."""

    def create(address: "tuple[str, int]", *args: "Any", **options: "Any") -> "Any":
        if not _proxy().serves(*address):
            return create_connection(address, *args, **options)
        connection = create_connection(_proxy().address, *args, **options)
        try:
            _proxy().open_tunnel(connection, *address)
        except BaseException:
            connection.close()
            raise
        return connection

    return create


def _patch_http_client(module: "Any") -> None:
    """Patching `socket` instead would also catch SSH and database connections to an upstream's host."""
    original = module.HTTPConnection.__init__

    @wraps(original)
    def initialize(self: "Any", *args: "Any", **options: "Any") -> None:
        original(self, *args, **options)
        self._create_connection = _tunnelling(self._create_connection)

    module.HTTPConnection.__init__ = initialize


def _patch_urllib3(module: "Any") -> None:
    connection, original = module.util.connection, module.ProxyManager.__init__
    connection.create_connection = _tunnelling(connection.create_connection)

    # urllib3 ignores the password in a proxy's URL, and the Kubernetes client passes only that URL.
    @wraps(original)
    def initialize(self: "Any", proxy_url: object, *args: "Any", **options: "Any") -> None:
        if proxy_url == _proxy().url and not args and not options.get("proxy_headers"):
            options["proxy_headers"] = {"Proxy-Authorization": _proxy().authorization}
        original(self, proxy_url, *args, **options)

    module.ProxyManager.__init__ = initialize


def _patch_aiohttp(module: "Any") -> None:
    """Turning on `trust_env` instead would also reroute other hosts, and send the passwords in `~/.netrc`."""
    original = module.ClientRequest.__init__

    @wraps(original)
    def initialize(self: "Any", method: str, url: "Any", *args: "Any", **options: "Any") -> None:
        if options.get("proxy") is None and _proxy().serves(url.raw_host, url.port):
            options["proxy"] = type(url)(_proxy().url)
        original(self, method, url, *args, **options)

    module.ClientRequest.__init__ = initialize


def _may_be_upstream(s3_endpoint: "str | None") -> bool:
    from urllib.parse import urlsplit

    if not s3_endpoint:
        # The host then depends on the region, which the AWS SDK chooses later.
        return any(entry["name"].endswith(".amazonaws.com") for entry in _proxy().hosts)
    parts = urlsplit(s3_endpoint if "://" in s3_endpoint else "//" + s3_endpoint)
    return _proxy().serves(parts.hostname, parts.port or 443)


def _patch_pyarrow(module: "Any") -> None:
    """The constructor reads no variable. Its class is immutable, so a subclass takes its place."""
    original = module.S3FileSystem

    class Substitute(type(original)):  # type: ignore[misc]
        # `from_uri` and `pickle` still return instances of the original.
        def __instancecheck__(cls, instance: object) -> bool:
            return isinstance(instance, original) if cls is substitute else cls in type(instance).__mro__

    def initialize(self: "Any", **options: "Any") -> None:
        if options.get("proxy_options") is None and _may_be_upstream(options.get("endpoint_override")):
            options["proxy_options"] = _proxy().url
        original.__init__(self, **options)

    members = {"__init__": initialize, "__module__": module.__name__, "__doc__": original.__doc__}
    module.S3FileSystem = substitute = Substitute(original.__name__, (original,), members)


def _patch_stripe(module: "Any") -> None:
    """The library has its own CA file, and reads no variable."""
    if "SSL_CERT_FILE" in os.environ:
        module.ca_bundle_path = os.environ["SSL_CERT_FILE"]


_PATCHES = {
    "aiohttp": _patch_aiohttp,
    "http.client": _patch_http_client,
    "pyarrow.fs": _patch_pyarrow,
    "stripe": _patch_stripe,
    "urllib3": _patch_urllib3,
}


def _patch(name: str, module: object) -> None:
    from contextlib import suppress

    # The module can be the program's own with the same name, or a build of pyarrow without S3.
    with suppress(AttributeError, ImportError):
        _PATCHES[name](module)


class _Finder:
    """Patches each library when it is imported."""

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> "Any":
        if name not in _PATCHES:
            return None
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        specs = (finder.find_spec(name, path, target) for finder in later if hasattr(finder, "find_spec"))
        spec: Any = next(filter(None, specs), None)
        if spec is None or not hasattr(spec.loader, "exec_module"):
            return spec
        execute = spec.loader.exec_module

        def exec_module(module: "Any") -> None:
            execute(module)
            # One loader serves all the modules of a zip file.
            if module.__name__ == name:
                _patch(name, module)

        spec.loader.exec_module = exec_module
        return spec


def _install() -> None:
    sys.meta_path.insert(0, _Finder())
    for name in _PATCHES.keys() & sys.modules.keys():
        _patch(name, sys.modules[name])


def _run_shadowed() -> None:
    """Import the `sitecustomize` that Python would have found without this one."""
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != _DIRECTORY]
    if PathFinder.find_spec(__name__) is not None:
        del sys.modules[__name__]
        __import__(__name__)


# Read at once, because the process may later change its user or outlive the directory.
with open(os.path.join(_DIRECTORY, "node.json"), "rb") as _file:
    _SETTINGS = _file.read()

# In this order, the patches of a nested `exec` take precedence over those of the outer one.
try:
    _run_shadowed()
finally:
    _install()
