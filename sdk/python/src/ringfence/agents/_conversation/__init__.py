"""The versions and read positions that a conversation has read. This package does no I/O."""
