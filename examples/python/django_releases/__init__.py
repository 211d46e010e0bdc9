"""Stores the artifact that each release points to, with Django. See ../README.md."""
