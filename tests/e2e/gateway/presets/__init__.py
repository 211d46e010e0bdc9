"""`ringfence exec` and the presets, with real clients."""
