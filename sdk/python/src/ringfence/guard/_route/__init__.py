"""The declaration of a route, and the command that it derives from a request."""
