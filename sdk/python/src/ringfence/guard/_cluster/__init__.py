"""The link to the cluster: keys, revocations, receipts and the threads that keep them current."""
