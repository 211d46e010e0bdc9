import os
from pathlib import Path

import pytest

from ringfence import IntentStore

from ..support import Cluster
from .slot import Slot


@pytest.fixture
def slot(cluster: Cluster) -> Slot:
    return Slot(cluster)


@pytest.fixture
def store(slot: Slot, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> IntentStore:
    """Give the slot a store. No test here crashes, so none has to wait for the disk."""
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    store = IntentStore(tmp_path)
    slot.configure(store=store)
    return store
