"""The app that holds the migration of the site."""
