"""The messages of a response with server-sent events."""

import codecs
import json
from collections import deque

# The library's public interface reads only an httpx response, and hides whether a message has an `id` of its
# own, which ends a revision. So pyproject.toml limits it to the versions that have these classes.
from httpx_sse._decoders import SSEDecoder, SSELineDecoder

from .._common.types import Json

Message = tuple[list[Json], str | None]
"""The events, and the revision that they complete, if any."""


class MessageParser:
    """Its methods raise `ValueError` for a message that is not JSON in UTF-8."""

    def __init__(self) -> None:
        self._text_decoder = codecs.getincrementaldecoder("utf-8")()
        self._line_decoder, self._message_decoder = SSELineDecoder(), SSEDecoder()
        self._lines: deque[str] = deque()

    def feed(self, data: bytes) -> None:
        self._lines += self._line_decoder.decode(self._text_decoder.decode(data))

    def next_message(self) -> Message | None:
        """Return `None` if no further message is complete."""
        while self._lines:
            if message := self._message_decoder.decode(self._lines.popleft()):
                # A decoder would repeat this `id` in later messages that have none.
                self._message_decoder = SSEDecoder()
                return json.loads(message.data or "[]"), message.id or None
        return None
