"""The application with the protected table."""
