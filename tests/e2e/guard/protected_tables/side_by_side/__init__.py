"""Plays one history on the schema of release 0.2.0 and on today's, for `test_same_verdicts.py`."""
