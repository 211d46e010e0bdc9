"""A project that runs under Django's own test runner, because a process can have only one set of settings."""

import os

from psycopg.conninfo import conninfo_to_dict

_options = conninfo_to_dict(os.environ["DSN"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _options.pop("dbname"),
        "OPTIONS": _options,
    }
}
DATABASES["second"] = DATABASES["default"] | {"TEST": {"MIRROR": "default"}}
INSTALLED_APPS = ["notes"]
# Django 4.2 prepares an error mail even without admins. That runs a query in a thread, whose connection
# stays open and keeps the test database from being dropped.
LOGGING_CONFIG = None
MIDDLEWARE = ["test_views.LoadNote", "ringfence.guard.django.LookupMiddleware"]
REST_FRAMEWORK = {"UNAUTHENTICATED_USER": None}
ROOT_URLCONF = "test_views"
SECRET_KEY = "test"
