"""The private parts of the frameworks' adapters."""
