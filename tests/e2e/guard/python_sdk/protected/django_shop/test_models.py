"""`protect_models`."""

import re
from contextlib import contextmanager
from unittest import mock

import pytest
from django.core.management import call_command
from django.db import connection
from django.test import TestCase
from ringfence import ConfigurationError
from ringfence.guard._django import models as django_models
from ringfence.guard.django import protect_models
from shop.apps import DECLARED
from shop.models import Product, Stock


def sql(query):
    with connection.cursor() as cursor:
        cursor.execute(query)
        return cursor.description and cursor.fetchall()


def templates():
    return dict(
        sql("SELECT replace(table_name, 'public.shop_', ''), template FROM ringfence.protected_tables")
    )


def outdated_by_migrate():
    before = sql("TABLE ringfence.changes")
    call_command("migrate", verbosity=0)
    return {row[0] for row in sql("TABLE ringfence.changes") if row not in before}


@contextmanager
def declaring(**arguments):
    with mock.patch.dict(django_models._declared, clear=True):
        protect_models(**DECLARED | arguments)
        yield


class Models(TestCase):
    def test_resources_follow_the_models(self):
        assert templates() == {
            "book": "shop/product/{product_ptr_id}",
            "novel": "shop/product/{book_ptr_id}",
            "offer": "shop/offer/{id}",
            "offer_tags": "shop/offer/{offer_id}",
            "product": "shop/product/{id}",
            "product_tags": "shop/product/{product_id}",
            "stock": "shop/product/{product_id}",
            "tag": "shop/tag/{id}",
        }

    def test_only_a_changed_declaration_outdates_reads(self):
        protect_models(**DECLARED)
        assert not outdated_by_migrate()
        with declaring(ignore=["shop.Tag.slug"]):
            assert outdated_by_migrate() == {"shop/tag/{}"}
        with pytest.raises(ConfigurationError, match="merge the calls"):
            protect_models(**DECLARED, ignore=["shop.Tag.slug"])

    def test_later_migrations_drop_add_and_alter_tables(self):
        sql("DROP TABLE shop_product_tags")
        assert outdated_by_migrate() == {"shop/product/{}"}
        assert "product_tags" not in templates()

        with connection.schema_editor() as editor:
            editor.create_model(Product.tags.through)
        outdated_by_migrate()
        assert "product_tags" in templates()

        sql("ALTER TABLE shop_offer_tags DROP offer_id, ADD offer_id uuid")
        assert outdated_by_migrate() == {"shop/offer/{}"}

    def test_what_cannot_be_derived_fails(self):
        for arguments, message in (
            ({"exclude": ["shop.Lgo"]}, "not an installed model"),
            ({"exclude": ["shpo"]}, "not an installed model"),
            ({"exclude": "shop"}, "pass a list"),
            ({"exclude": ["shop"]}, "shop.Stock, which is not protected"),
            ({"exclude": ["shop.Bargain"]}, "proxy"),
            ({"exclude": ["shop.Log"]}, "shop.Report: an unmanaged model"),
            ({"exclude": ["shop.Product"]}, "shop.Book: its parent"),
            ({"independent": ["shop.Book.price"]}, "not in that model's table"),
            ({"parts": ["shop.Stock.quantity"]}, "not a required foreign key"),
            ({"parts": ["shop.Offer.product"]}, "shop.Offer_tags: its table lacks the key"),
            ({"parts": ["shop.Offer.product"]}, "shop/offer_tags/{offer_id}"),
            ({"resources": {"shop.Stock": "stock/{id}"}}, "exactly one resource"),
            ({"resources": {"shop.Tag": "tag/{name}"}}, "is invalid"),
        ):
            with pytest.raises(ConfigurationError, match=message):
                protect_models(**DECLARED | arguments)

    def test_a_part_can_have_a_nullable_foreign_key(self):
        with mock.patch.object(Stock._meta.get_field("product"), "null", True), declaring():
            assert (
                django_models.resources_in("default").namings[Stock].template == "shop/product/{product_id}"
            )

    def test_an_unsupported_key_fails(self):
        with (
            declaring(exclude=["shop.Report"]),
            pytest.raises(ConfigurationError, match=r"spellings.*exclude"),
        ):
            outdated_by_migrate()

    def test_resources_are_not_renamed_under_their_rules(self):
        before = templates()
        with declaring(resources={"shop.Tag": "tag/{slug}"}, parts=[]):
            with pytest.raises(ConfigurationError, match="unprotect") as raised:
                outdated_by_migrate()
            assert templates() == before

            sql(re.search("`(SELECT .*?)`", str(raised.value))[1])
            outdated_by_migrate()
        assert templates() == before | {"tag": "tag/{slug}", "stock": "shop/stock/{id}"}

    def test_a_template_follows_a_renamed_column(self):
        sql("SELECT ringfence.unprotect('shop_tag'); ALTER TABLE shop_tag RENAME id TO old")
        sql("SELECT ringfence.protect('shop_tag', 'shop/tag/{old}'); ALTER TABLE shop_tag RENAME old TO id")
        outdated_by_migrate()
        assert templates()["tag"] == "shop/tag/{id}"
