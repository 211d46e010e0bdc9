"""Restores, rotations, broken logs and the checks of `doctor`, on real processes."""
