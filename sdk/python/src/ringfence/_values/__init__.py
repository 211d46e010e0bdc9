"""The JSON form of the arguments and results of steps and run-once functions."""
