"""The deployment workflow, from `cluster init` to replacing a node."""
