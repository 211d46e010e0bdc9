"""A shop with one model of each kind."""
