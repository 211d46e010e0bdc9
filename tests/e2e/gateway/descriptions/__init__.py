"""Every write in the official API descriptions has a reviewed row in `tables/`."""
