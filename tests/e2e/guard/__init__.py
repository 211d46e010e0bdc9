"""The guard in each language, on real databases and web frameworks."""
