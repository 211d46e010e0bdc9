"""A minimal site for Nautobot. PostgreSQL's environment variables name the database."""
# mypy: ignore-errors

import os

from nautobot.core.settings import *  # noqa: F403

ALLOWED_HOSTS = ["127.0.0.1"]
CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": f"unix://{os.environ['REDIS_SOCKET']}",
    }
}
CELERY_BROKER_URL = "memory://"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
EXTRA_MIDDLEWARE = ["ringfence.guard.django.LookupMiddleware"]  # +
INSTALLATION_METRICS_ENABLED = False
ROOT_URLCONF = "urls"  # +
SECRET_KEY = "test"
