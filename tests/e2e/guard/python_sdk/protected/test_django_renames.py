"""A deploy that renames a model of `protect_models`. Each step is a process, as it is in production."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness.process import environment

SETTINGS = """
from django_shop.settings import *
INSTALLED_APPS, MIDDLEWARE, ROOT_URLCONF = ["store"], MIDDLEWARE[-1:], "urls"
ALLOWED_HOSTS = ["testserver"]
"""
APPS = """
from django.apps import AppConfig
from ringfence.guard.django import protect_models

class Store(AppConfig):
    name = "store"
    def ready(self):
        protect_models(resources={resources})
"""
MODELS = """
from django.db import models

class Tag(models.Model):
    pass

class {model}(models.Model):
    price = models.IntegerField(default=10)
    tags = models.ManyToManyField(Tag, blank=True)
    class Meta:
        {meta}

Sold = {model}
"""
RENAME = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("store", "0001_initial")]
    operations = [migrations.RenameModel("Product", "Item")]
"""
URLS = """
from rest_framework import routers, serializers, viewsets
from ringfence.guard import Guard
from ringfence.guard.django import connect, guard_router
from store.models import Sold

class Serializer(serializers.ModelSerializer):
    class Meta:
        model, fields = Sold, "__all__"

class Views(viewsets.ModelViewSet):
    queryset, serializer_class = Sold.objects.all(), Serializer

guard = Guard(connect, agent=lambda request: request.headers.get("Authorization"))
router = routers.SimpleRouter()
router.register("sold", Views)
guard_router(guard, router)
urlpatterns = router.urls
"""
# Starts the server, and prints the responses to a person's edit and to an agent's.
SERVE = """
import json, uuid
from django.test import Client
from ringfence.guard.django import start
from ringfence.testing import local_grants
from store.models import Sold, Tag
from urls import guard

with local_grants(guard) as grants:
    start()
    client, url = Client(), f"/sold/{Sold.objects.create().pk}/"
    def edit(headers):
        return client.put(url, {"tags": [Tag.objects.create().pk]}, "application/json", headers=headers)

    person = edit({})
    headers = {"Authorization": "bot", "Ringfence-Grant": grants.issue("store/**")}
    headers["Ringfence-Read-Position"] = client.get(url, headers=headers)["Ringfence-Read-Position"]
    agent = edit(headers | {"Idempotency-Key": str(uuid.uuid4())})
    print(json.dumps([person.status_code, agent.status_code]))
"""


class Project:
    def __init__(self, root: Path, dsn: str, meta: str) -> None:
        self._root, self._dsn, self._meta = root, dsn, meta
        (root / "store").mkdir()
        for name, text in {"settings": SETTINGS, "urls": URLS, "store/__init__": ""}.items():
            self.write(name, text)

    def write(self, module: str, text: str) -> None:
        (self._root / f"{module}.py").write_text(text)

    def declare(self, model: str, resources: str = "{}") -> None:
        self.write("store/models", MODELS.format(model=model, meta=self._meta))
        self.write("store/apps", APPS.format(resources=resources))

    def manage(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        variables = {"DSN": self._dsn, "PYTHONPATH": str(Path(__file__).parent)}
        command = [sys.executable, "-B", "-m", "django", *arguments, "--settings", "settings"]
        result = subprocess.run(
            command, cwd=self._root, env=environment(variables), capture_output=True, text=True
        )
        assert result.returncode == 0, result.stderr
        return result

    def serve(self) -> list[int]:
        return list(json.loads(self.manage("shell", "-c", SERVE).stdout.splitlines()[-1]))


@pytest.mark.long
@pytest.mark.parametrize(
    ("meta", "remedy"), [("pass", "keep"), ("pass", "rename"), ("db_table = 'sold'", "rename")]
)
def test_only_agents_wait_for_the_owner_after_a_rename(dsn, postgres, tmp_path, meta, remedy):
    project = Project(tmp_path, dsn, meta)
    project.declare("Product")
    project.manage("makemigrations", "store")
    project.manage("migrate")

    project.declare("Item")
    project.write("store/migrations/0002_rename", RENAME)
    advice = project.manage("migrate").stderr
    assert project.serve() == [200, 503]

    if remedy == "keep":
        [resources] = re.findall(r"resources=(\{.*?\})\)`", advice)
        project.declare("Item", resources)
    else:
        postgres.sql(dsn, *re.findall("`(SELECT .*?)`", advice))
        project.manage("migrate")
    assert project.serve() == [200, 200]

    collection = "store/product" if remedy == "keep" else "store/item"
    count = f"SELECT count(*) FROM ringfence.protected_tables WHERE family = '{collection}/{{}}'"
    assert postgres.sql(dsn, count) == "2"


@pytest.mark.long
def test_no_agent_waits_if_the_deploy_keeps_the_name(dsn, tmp_path):
    project = Project(tmp_path, dsn, "pass")
    project.declare("Product")
    project.manage("makemigrations", "store")
    project.manage("migrate")

    project.declare("Item", '{"store.Item": "store/product/{id}"}')
    project.write("store/migrations/0002_rename", RENAME)
    assert "renamed" not in project.manage("migrate").stderr
    assert project.serve() == [200, 200]
