"""A token, and the directory from which it is read again when the cluster rejects it."""

from contextlib import suppress
from pathlib import Path

from ..errors import ConfigurationError
from .config import check_token
from .directory import read_token


class Credential:
    def __init__(self, token: str | None, directory: Path | None = None, role: str = "") -> None:
        self.token = self.first_token = token
        self.directory, self.role = directory, role
        self.cluster: str | None = None
        """If set, a new token is used only with this cluster."""

    def is_same(self, other: "Credential") -> bool:
        """Return whether both have one token or one source, from which only one may have reloaded yet."""
        has_same_source = bool(self.directory) and (self.directory, self.role) == (
            other.directory,
            other.role,
        )
        return has_same_source or self.token == other.token

    def read(self) -> str | None:
        """Return the directory's token, or the current one if the file is unusable."""
        if self.directory:
            with suppress(ConfigurationError):
                return check_token(read_token(self.directory, self.role))
        return self.token
