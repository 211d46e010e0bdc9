"""The commands of scripts/docs, which has checked the arguments."""

import sys
from pathlib import Path

from . import build
from .pages import ManualError
from .server import listen

repository = Path(__file__).resolve().parents[2]
command, *port = sys.argv[1:]
try:
    print("building the manual", file=sys.stderr)
    site = build(repository, repository / "target/manual")
    print(site.relative_to(repository))
    if command == "serve":
        server = listen(site, int(port[0]) if port else 7400)
        print(f"http://127.0.0.1:{server.server_port}/", flush=True)
        server.serve_forever()
except (ManualError, OSError, OverflowError) as error:
    sys.exit(f"scripts/docs: {error}")
except KeyboardInterrupt:
    sys.exit(130)
