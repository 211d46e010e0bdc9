"""Writes the byte fixtures of a release by driving its binaries. Run it with scripts/write-fixtures."""
