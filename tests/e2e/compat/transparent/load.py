"""Background reads, writes and stale writes through transparent replicas that restart."""

from collections.abc import Sequence

from harness import Api
from harness.gateway import Gateway

from ..gateway_load import GatewayLoad
from ..shop import Write, error_code

# Leaves CPU time for the steps of the test, and limits the number of writes to replay at its end.
ROUND_PAUSE_S = 0.5


class TransparentLoad(GatewayLoad):
    """In each round, `rival` reads a new page, `run` writes it, and the writes of `rival` are rejected."""

    def __init__(self, replicas: Sequence[Gateway], run: Api, rival: Api) -> None:
        self._rival = rival
        super().__init__(replicas, run)

    def _round(self, writer: int, number: int) -> None:
        self._stopping.wait(ROUND_PAUSE_S)
        path = f"/docs/pages/load-{writer}-{number}"
        self._send(Write(path, "", {}, "GET", ""), writer, self._rival).raise_for_status()
        self._write_and_retry(Write(path, method="PUT"), writer)
        for stale in (Write(path, method="PUT", key=""), Write(path, method="PUT")):
            response = self._send(stale, writer + number, self._rival)
            assert error_code(response) == "stale_version", f"{stale}: {response.text}"
