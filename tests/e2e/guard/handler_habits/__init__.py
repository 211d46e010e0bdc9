"""Common habits of handlers, with and without each guard."""
