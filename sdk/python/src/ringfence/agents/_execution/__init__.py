"""Runs, holds and replays tool calls. Start at `rule`."""
