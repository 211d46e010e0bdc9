"""The ETags and read positions of protected tables."""
