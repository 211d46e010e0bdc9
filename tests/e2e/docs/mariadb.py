"""A MariaDB server without accounts, which listens only on a socket in a private directory."""

import getpass
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness import Process, wait_until


class MariaDb:
    """`client` is the command that connects to it."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        # A test's own directory can be too long for the address of a socket.
        self.socket = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "socket")
        connection = ["--no-defaults", f"--socket={self.socket}"]
        self.client = ["mariadb", *connection]

        data = directory / "mariadb"
        data.mkdir()
        options = [f"--datadir={data}", f"--user={getpass.getuser()}", "--innodb-log-file-size=8M"]
        server = Process(
            ["mariadbd", *connection, *options, "--skip-networking", "--skip-grant-tables"], data
        )
        cleanup.callback(server.kill)
        wait_until("MariaDB is ready", lambda: "ready for connections" in server.stderr or not server.running)
        assert server.running, server.stderr

    def sql(self, statements: str) -> str:
        return subprocess.check_output(
            [*self.client, "--skip-column-names", "-e", statements], text=True
        ).strip()
