"""Tests that follow the manual."""
