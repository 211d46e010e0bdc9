"""The parts of `ringfence.guard.django`."""
