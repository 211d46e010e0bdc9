"""Applications from PyPI. In their sites, each line that the guard needs ends with `# +`."""
