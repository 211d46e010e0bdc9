"""Run-once functions, from the decorator to the report of their outcome."""
