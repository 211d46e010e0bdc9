"""The path of one guarded write, and its later lookup and repair. Start at `execution.py`."""
