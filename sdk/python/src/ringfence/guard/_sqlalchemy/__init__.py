"""The parts of `protect_models` for SQLAlchemy."""
