"""What the integrations for Starlette and FastAPI share."""
