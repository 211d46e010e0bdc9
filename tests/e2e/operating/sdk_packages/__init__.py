"""Tests of the SDK packages, installed outside the checkout."""
