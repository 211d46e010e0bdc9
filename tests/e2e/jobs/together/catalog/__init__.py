"""A shop on Django REST framework. `guard_router` gives all its routes read positions."""
