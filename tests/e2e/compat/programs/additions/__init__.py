"""Tests for the programs that a release printed but did not run. They use the harness of that release."""
