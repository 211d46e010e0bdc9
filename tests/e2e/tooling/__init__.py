"""The project's own scripts, conventions and test selection."""
