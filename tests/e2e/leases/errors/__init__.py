"""An error names the object, the problem and the next step."""
