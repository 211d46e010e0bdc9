"""The worker of a job. The cluster holds the history and decides what it permits."""
