"""Agents as strict jobs: the rule in both SDKs, and its adapters on the real frameworks."""
