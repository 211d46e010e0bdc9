"""A soak test in which agents' jobs and people share a protected shop. See docs/internals/chaos.md."""
