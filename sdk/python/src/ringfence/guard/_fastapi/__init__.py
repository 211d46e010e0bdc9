"""The parts of `ringfence.guard.fastapi`."""
