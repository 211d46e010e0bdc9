"""Seeded histories in which correct clients must finish, and nothing may be lost or repeated."""
