import os

from django.core.asgi import get_asgi_application
from ringfence.guard.django import start

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "django_releases.settings")
application = get_asgi_application()
start()
