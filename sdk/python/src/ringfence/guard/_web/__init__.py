"""What all web frameworks share: start-up checks, discovery and the screening of undeclared routes."""
