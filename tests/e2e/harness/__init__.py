"""Black-box test harness: real ringfence processes on loopback. The fixtures are in `conftest.py`."""

from .api import Api
from .binaries import REPOSITORY, Binaries
from .cluster import Cluster
from .console import ConsoleClient
from .local_cluster import LocalCluster
from .node import Node
from .ports import reserve_node_ports, reserve_port
from .postgres import Postgres
from .process import Process
from .proxy import Proxy
from .service import Service
from .wait import holds_for, wait_until

__all__ = [
    "REPOSITORY",
    "Api",
    "Binaries",
    "Cluster",
    "ConsoleClient",
    "LocalCluster",
    "Node",
    "Postgres",
    "Process",
    "Proxy",
    "Service",
    "holds_for",
    "reserve_node_ports",
    "reserve_port",
    "wait_until",
]
