"""Rules, budgets, diffs and starter policies, with the real clients of the presets."""
