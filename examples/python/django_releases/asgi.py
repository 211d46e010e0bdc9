import os
from importlib import import_module

from django.core.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "django_releases.settings")
application = get_asgi_application()
# Optional: report a wrong setting now, instead of at the first write.
import_module("django_releases.views").guard.start()
