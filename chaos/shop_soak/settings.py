"""The values that the processes of a run share."""

from dataclasses import dataclass
from pathlib import Path

JOB_INTERVAL_S = 3
TTL_S = 4
APPROVE_WITHIN_S = 10


@dataclass(frozen=True)
class Settings:
    directory: Path
    seed: int
    jobs: int
    dsn: str
    redis: str
    shop_port: int
    lossy_shop_url: str
    nodes: int
    """The size of the cluster, which is 0 in a run without ringfence."""

    @property
    def is_guarded(self) -> bool:
        return self.nodes > 0
