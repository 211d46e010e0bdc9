"""Protected tables, and routes that agents share with people."""
