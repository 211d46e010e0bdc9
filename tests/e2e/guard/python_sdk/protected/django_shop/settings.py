"""A project that uses `protect_models` and `guard_router`, under Django's own test runner."""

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
DATABASES["other"] = DATABASES["default"] | {"TEST": {"NAME": f"{DATABASES['default']['NAME']}_other"}}
DATABASES["sqlite"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["django.contrib.sessions", "shop"]
MIDDLEWARE = ["test_router.interleave", "ringfence.guard.django.LookupMiddleware"]
REST_FRAMEWORK = {"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": ()}
ROOT_URLCONF = "test_router"
SECRET_KEY = "test"
