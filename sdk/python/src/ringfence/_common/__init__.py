"""Time, logs, shared types, and the differences between threads, asyncio and green threads."""
