"""Jobs and agents, on real workers, queues and agent frameworks."""
