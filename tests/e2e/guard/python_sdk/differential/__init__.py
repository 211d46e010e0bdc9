"""The same traffic on each stack, with and without the guard."""
