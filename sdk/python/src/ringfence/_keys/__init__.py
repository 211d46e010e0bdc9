"""The idempotency keys of writes, and the parts of a request that identify one."""
