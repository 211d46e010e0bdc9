"""A view's own writes to a second database, in which the guard compares nothing."""

import uuid
from datetime import UTC, datetime

from django.db import connections, transaction
from django.http import HttpResponse
from django.test import SimpleTestCase, override_settings
from django.urls import path
from ringfence.guard import ExternalEffect, Guard, migrate
from ringfence.guard.django import connect, guarded
from ringfence.testing import local_grants
from shop.models import Log, Product, Tag

POSITION = "Ringfence-Read-Position"
BOT = {"Authorization": "bot", "Ringfence-Run": "any"}
guard = Guard(connect, agent=lambda request: request.headers.get("Authorization"))
tags = Tag.objects.using("other")
work = []


def edit(request, id):
    Product.objects.filter(id=id).update(price=1)
    work.pop()()
    return HttpResponse()


def guarding(action, **options):
    return guarded(guard, "shop/product/{id}", action, protected=True, **options)(edit)


urlpatterns = [
    path("", lambda request: HttpResponse()),
    path("<int:id>", guarding("edit")),
    path("<int:id>/effect", guarding("sync", effect=ExternalEffect(60))),
]


def sql(statement):
    with connections["other"].cursor() as cursor:
        cursor.execute(statement)


def rename():
    tags.update(slug="new")


def catching():
    try:
        rename()
    except Exception:
        return


@override_settings(ROOT_URLCONF=__name__)
class OtherDatabases(SimpleTestCase):
    databases = ("default", "other", "sqlite")

    def setUp(self):
        self.grants = self.enterContext(local_grants(guard))
        self.product = Product.objects.create()
        self.tag = tags.create(slug="old")
        self.addCleanup(lambda: tags.all().delete())

    def put(self, step, suffix="", is_agent=True):
        headers = BOT | {
            "Ringfence-Grant": self.grants.issue("shop/**"),
            "Idempotency-Key": str(uuid.uuid4()),
            POSITION: self.client.get("/", headers=BOT)[POSITION],
        }
        work[:] = [step]
        return self.client.put(f"/{self.product.id}{suffix}", headers=headers if is_agent else {})

    def slugs(self):
        return sorted(tags.values_list("slug", flat=True))

    def test_only_a_person_updates_or_deletes_there(self):
        changed = Tag(self.tag.id, "new")
        upsert = {"update_conflicts": True, "update_fields": ["slug"], "unique_fields": ["id"]}
        steps = {
            "update": rename,
            "save": lambda: changed.save(using="other"),
            "delete": lambda: tags.all().delete(),
            "upsert": lambda: tags.bulk_create([changed], **upsert),
            "block": transaction.atomic("other")(rename),
            "caught": catching,
            "raw": lambda: sql("update public.SHOP_TAG set slug = 'new'"),
            "nested": lambda: sql("WITH gone AS (DELETE FROM shop_tag) SELECT WHERE false"),
            "truncate": lambda: sql("TRUNCATE shop_tag CASCADE"),
        }
        for name, step in steps.items():
            with self.subTest(name):
                response = self.put(step)
                self.product.refresh_from_db()
                assert (response.status_code, self.slugs(), self.product.price) == (403, ["old"], 10)
                assert response.json()["error"] == "action_not_permitted"
                assert "shop.Tag in the database 'other'" in response.json()["detail"]

        assert (self.put(rename, is_agent=False).status_code, self.slugs()) == (200, ["new"])

    def test_other_work_there_finishes(self):
        log = Log.objects.using("other").create(time=datetime.now(UTC))
        steps = {
            "insert": lambda: tags.create(slug="update"),
            "insert by save": lambda: Tag(self.tag.id + 100, "saved").save(using="other"),
            "insert if absent": lambda: tags.bulk_create([Tag(slug="old")], ignore_conflicts=True),
            "lock": transaction.atomic("other")(lambda: list(tags.select_for_update())),
            "no match": lambda: tags.filter(slug="absent").update(slug="new"),
            "excluded model": log.delete,
        }
        for name, step in steps.items():
            with self.subTest(name):
                assert self.put(step).status_code == 200
        assert self.slugs() == ["old", "saved", "update"] and not Log.objects.using("other").exists()

    def test_another_engine_is_checked_too(self):
        rows = Tag.objects.using("sqlite")

        def returning():
            with connections["sqlite"].cursor() as cursor:
                cursor.execute("UPDATE `shop_tag` SET slug = 'new' RETURNING id")

        assert self.put(lambda: Tag(7, "old").save(using="sqlite")).status_code == 200
        for step in (lambda: rows.update(slug="new"), returning):
            assert (self.put(step).status_code, rows.get().slug) == (403, "old")

    def test_a_hook_after_the_commit_may_update(self):
        assert (self.put(lambda: transaction.on_commit(rename)).status_code, self.slugs()) == (200, ["new"])

    def test_an_external_effect_may_update(self):
        assert (self.put(rename, "/effect").status_code, self.slugs()) == (200, ["new"])

    def test_a_database_with_the_guards_schema_decides_for_its_own_tables(self):
        migrate(connections["other"])
        self.addCleanup(sql, "DROP SCHEMA ringfence CASCADE")
        assert self.put(rename).status_code == 403

        sql("SELECT ringfence.exclude('shop_tag')")
        assert (self.put(rename).status_code, self.slugs()) == (200, ["new"])

        sql("DELETE FROM ringfence.excluded_tables")
        sql("SELECT ringfence.protect('shop_tag', 'tag/{id}', ignore => '{slug}')")
        assert (self.put(lambda: tags.update(slug="ignored")).status_code, self.slugs()) == (200, ["ignored"])
