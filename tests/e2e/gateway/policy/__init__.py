"""Rules, budgets, allowances and diffs, with hand-written routes in front of a mock store."""
