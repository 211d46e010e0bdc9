"""The records of tool calls and their failures, which every other part shares."""
