"""Real applications that get the guard without a change to their handlers."""
