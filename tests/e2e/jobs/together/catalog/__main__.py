"""Creates the tables, and serves the shop. Arguments: a DSN and a port."""

import sys

import django
import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.management import call_command
from psycopg.conninfo import conninfo_to_dict
from ringfence.guard.django import start

dsn, port = sys.argv[1:]
options = conninfo_to_dict(dsn)
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": database},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=[__package__],
    MIDDLEWARE=["ringfence.guard.django.LookupMiddleware"],
    REST_FRAMEWORK={
        "UNAUTHENTICATED_USER": None,
        "DEFAULT_AUTHENTICATION_CLASSES": (),
        "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"],
    },
    ROOT_URLCONF=f"{__package__}.urls",
)
django.setup()
call_command("migrate", run_syncdb=True)

application = get_asgi_application()
start()
uvicorn.run(application, port=int(port), lifespan="off")
