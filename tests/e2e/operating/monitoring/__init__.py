"""The shipped alert rules and dashboard.

The long suite `alerts` causes incidents under a real Prometheus, with the rules' durations shortened. CI only
replays some of its recordings, which `RINGFENCE_RECORD=1` updates in about 40 minutes.
"""
