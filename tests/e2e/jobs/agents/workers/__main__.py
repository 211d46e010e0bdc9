"""Forks a worker for each task on standard input. Prints its process ID, its outcome and an empty line."""

import gc
import importlib
import json
import os
import sys
import traceback
from pathlib import Path

from .common import Task, work

NODE_WORKER = Path(__file__).parents[5] / "sdk/typescript/test/agents/worker.js"

framework, _, variant = sys.argv[1].partition("-")
module = None if framework.startswith("ai") else importlib.import_module(f".on_{framework}", __package__)
gc.freeze()

for line in sys.stdin:
    if child := os.fork():
        os.waitpid(child, 0)
        print(flush=True)
        continue

    print(os.getpid(), flush=True)
    if not module:
        os.execvp("node", ["node", str(NODE_WORKER), framework, variant, line])
    try:
        print(work(Task(**json.loads(line), variant=variant), module.AgentJob, module.run), flush=True)
    except Exception as error:
        traceback.print_exc()
        print(type(error).__name__, flush=True)
    os._exit(0)
