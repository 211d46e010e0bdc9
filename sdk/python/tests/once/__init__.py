"""Run-once functions."""
