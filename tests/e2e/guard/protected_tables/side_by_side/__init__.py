"""Plays one history on several schemas, for `test_same_verdicts.py` and `test_same_interleavings.py`."""
