"""The gateway in front of real, unmodified servers."""
