"""Agents as jobs: the rule in both SDKs, and its adapters on the real frameworks."""
