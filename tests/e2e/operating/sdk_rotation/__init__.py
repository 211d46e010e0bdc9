"""Long-running SDK processes during maintenance."""
