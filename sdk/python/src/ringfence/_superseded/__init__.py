"""What only the interfaces in docs/reference/superseded.md need. A new reader can skip it."""
