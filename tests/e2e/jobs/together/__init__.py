"""Every writer with every target and every event, as in docs/reference/what-works.md."""
