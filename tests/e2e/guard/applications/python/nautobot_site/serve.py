"""Migrates the database, adds the accounts, and serves the site."""
# mypy: ignore-errors

import os

import nautobot
from django.apps import apps
from django.core.management import call_command
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from ringfence.guard.django import start  # +

nautobot.setup("settings.py")
application = get_wsgi_application()
call_command("migrate", verbosity=0)
for name in ("ann", "bot"):
    user = apps.get_model("users.User").objects.create_superuser(name)
    apps.get_model("users.Token").objects.create(user=user, key=name.ljust(40, "0"))
start()  # +
run("127.0.0.1", int(os.environ["PORT"]), application, threading=True)
