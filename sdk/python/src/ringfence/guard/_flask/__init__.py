"""The parts of `ringfence.guard.flask`."""
