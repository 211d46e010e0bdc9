"""Migrates the database, adds a queue and the accounts, and serves the site."""

import os

from django.apps import apps
from django.core.management import call_command
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from ringfence.guard.django import start  # +

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
application = get_wsgi_application()
call_command("migrate", verbosity=0)
apps.get_model("helpdesk.Queue").objects.create(title="Support", slug="support")
for name in ("ann", "bot", "bot2"):
    apps.get_model("auth.User").objects.create_superuser(name, f"{name}@example.test", "test")
start()  # +
run("127.0.0.1", int(os.environ["PORT"]), application, threading=True)
