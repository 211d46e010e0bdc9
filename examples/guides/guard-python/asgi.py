"""Starts Django. Without `start`, it would find a wrong setting only at the first request."""

from django.conf import settings
from django.core.asgi import get_asgi_application
from ringfence.guard.django import start

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "notes"}},
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF="urls",
)
application = get_asgi_application()
start()
