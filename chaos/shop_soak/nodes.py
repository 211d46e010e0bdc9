"""Kills and freezes the cluster's nodes, one at a time, so that a majority remains."""

import os
import signal
import threading
from random import Random

from harness import Cluster
from harness.node import Node

# The others have elected a leader by the time a killed node returns.
DOWN_S = 3
LEADER_CHANCE = 2 / 3


class Nodes:
    def __init__(self, cluster: Cluster, random: Random) -> None:
        self._cluster, self._random = cluster, random
        self._return: threading.Timer | None = None

    def choose(self) -> tuple[Node, bool]:
        """Wait until all nodes serve. Return the next victim, and whether it leads."""
        self.wait_until_whole()
        leader = self._cluster.leader()
        follower = self._random.choice([node for node in self._cluster.nodes if node is not leader])
        return (leader, True) if self._random.random() < LEADER_CHANCE else (follower, False)

    def kill(self, node: Node) -> None:
        node.kill()
        self._return = threading.Timer(DOWN_S, node.start)
        self._return.start()

    def freeze(self, node: Node, seconds: float) -> None:
        os.kill(node.process.pid, signal.SIGSTOP)
        self._return = threading.Timer(seconds, os.kill, [node.process.pid, signal.SIGCONT])
        self._return.start()

    def wait_until_whole(self) -> None:
        if self._return:
            self._return.join()
        for node in self._cluster.nodes:
            node.wait_ready()
