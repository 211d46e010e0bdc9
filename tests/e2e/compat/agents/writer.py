"""A command for `ringfence exec`. It writes pages until a file appears, and then retries every write."""

import sys
import time
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

PAUSE_S = 0.5


def put(number: int) -> bytes:
    """Retry with the same key while the gateway or the cluster is unavailable."""
    headers = {"Idempotency-Key": f"exec-{number}", "Content-Type": "text/plain"}
    request = Request(f"http://docs.test/pages/exec/{number}", b"text", headers, method="PUT")
    while True:
        try:
            with urlopen(request, timeout=60) as response:
                return bytes(response.read())
        except HTTPError as error:
            if error.code not in (502, 503):
                sys.exit(f"write {number} failed with {error.code}: {error.read().decode()}")
        except (OSError, HTTPException) as error:
            print(f"write {number}: {error}", file=sys.stderr)
        time.sleep(PAUSE_S)


def main(stop_file: Path) -> None:
    responses: list[bytes] = []
    while not stop_file.exists():
        responses.append(put(len(responses)))
        print(len(responses), flush=True)
        time.sleep(PAUSE_S)
    assert [put(number) for number in range(len(responses))] == responses


if __name__ == "__main__":
    main(Path(sys.argv[1]))
