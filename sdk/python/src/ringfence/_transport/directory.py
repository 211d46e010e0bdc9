"""The directory that `RINGFENCE_DIR` names: a client profile, or a local cluster of `ringfence up`."""

import json
import os
from pathlib import Path

from ..errors import ConfigurationError

PROFILE = "profile.json"
PROFILE_FORMAT = 1


def read_urls(directory: Path) -> list[str]:
    if not _is_profile(directory):
        return _read_local_cluster(directory)[0]
    file = directory / PROFILE
    try:
        match json.loads(file.read_bytes()):
            case {"format": version} if version != PROFILE_FORMAT:
                problem = f"format is {version!r}, but this SDK reads only format {PROFILE_FORMAT}"
            case {"urls": [*urls]} if urls and all(isinstance(url, str) for url in urls):
                return urls
            case _:
                problem = 'expected {"format": 1, "urls": ["https://HOST:PORT"]}'
    except (OSError, ValueError) as error:
        problem = str(error)
    raise ConfigurationError(f"failed to read {file}: {problem}")


def read_token(directory: Path, role: str) -> str:
    if not _is_profile(directory):
        tokens = _read_local_cluster(directory)[1]
        if token := tokens.get(role):
            return token
        file = directory / "cluster.json"
        raise ConfigurationError(f"{file} has no {role!r} token; use one of: {', '.join(tokens)}")
    file = directory / f"{role}.token"
    try:
        token = file.read_text("utf-8-sig", "replace").strip()
    except OSError as error:
        advice = "pass another role or a token"
        raise ConfigurationError(f"failed to read {file}: {error.strerror}; {advice}") from None
    if not token:
        raise ConfigurationError(f"{file} is empty; it must contain the token")
    return token


def find_ca(directory: Path) -> Path | None:
    file = directory / "ca.pem"
    return file if _is_profile(directory) and os.path.exists(file) else None


def read_gateway_url(directory: Path) -> str | None:
    try:
        return (directory / "gateway.url").read_text("utf-8-sig", "replace").strip()
    except OSError:
        return None


def _is_profile(directory: Path) -> bool:
    return os.path.exists(directory / PROFILE) and not os.path.exists(directory / "cluster.json")


def _read_local_cluster(directory: Path) -> tuple[list[str], dict[str, str]]:
    file = directory / "cluster.json"
    try:
        local = json.loads(file.read_bytes())
        return [node["api"] for node in local["nodes"]], dict(local["tokens"])
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ConfigurationError(
            f"failed to read {file} (expected a directory with {PROFILE}, or from `ringfence up`): {error}"
        ) from None
