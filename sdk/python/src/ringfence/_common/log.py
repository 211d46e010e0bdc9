"""The SDK's loggers. A log that cannot be written must not end the work that it describes."""

import functools
import logging
import os
import select
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from .time import now

if TYPE_CHECKING:
    _Adapter = logging.LoggerAdapter[logging.Logger]
else:
    _Adapter = logging.LoggerAdapter

REPEAT_AFTER_S = 60
STDERR = 2


class Log(_Adapter):
    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        # `logging` reports a handler's failure on `sys.stderr`, which raises this if it is closed.
        with suppress(ValueError):
            self.logger.log(level, msg, *args, stacklevel=2, **options)


class _LastResort(logging.Handler):
    """Stands in for `logging.lastResort`, which blocks on a full pipe.

    That handler also leaves a failed write in the buffer of `sys.stderr`, so that Python exits with 120.
    """

    def emit(self, record: logging.LogRecord) -> None:
        standard = logging.lastResort
        if not standard or record.levelno < standard.level or self._has_other_handlers(record):
            return
        if os.name != "posix" or not sys.stderr or sys.stderr is not sys.__stderr__:
            standard.handle(record)
            return
        text = f"{standard.format(record)}\n".encode(errors="backslashreplace")
        with suppress(OSError):
            while text and select.select([], [STDERR], [], 0)[1]:
                text = text[os.write(STDERR, text[: select.PIPE_BUF]) :]

    def _has_other_handlers(self, record: logging.LogRecord) -> bool:
        logger: logging.Logger | None = logging.getLogger(record.name)
        while logger and all(handler is self for handler in logger.handlers):
            logger = logger.parent if logger.propagate else None
        return logger is not None


class ThrottledWarnings:
    """Logs a lasting problem once a minute, however often it is met."""

    def __init__(self) -> None:
        self._repeat_at: dict[str, float] = {}

    def warn(self, message: str) -> None:
        if (at := now()) >= self._repeat_at.get(message, at):
            self._repeat_at[message] = at + REPEAT_AFTER_S
            log.warning("%s", message)


@functools.lru_cache(maxsize=1024)
def warn_once(message: str) -> None:
    log.warning("%s", message)


log = Log(logging.getLogger("ringfence"))
guard_log = Log(logging.getLogger("ringfence.guard"))
log.logger.addHandler(_LastResort())
