"""`guard_router` with `summary`, and the shown fields of `protect_models`."""

import uuid
from unittest import mock

import jwt
from django.db import connection
from django.test import SimpleTestCase, override_settings
from ringfence.guard import Guard
from ringfence.guard.django import connect, guard_router
from ringfence.testing import local_grants
from shop.models import Offer, Product
from test_models import declaring, outdated_by_migrate
from test_router import BOT, POSITION, BulkRouter, Products

guard = Guard(connect, agent=lambda it: it.headers.get("Authorization"))
router = BulkRouter()
router.register("products", Products)
urlpatterns = router.urls
guard_router(guard, router, summary=True)


@override_settings(ROOT_URLCONF=__name__)
class Summaries(SimpleTestCase):
    databases = ("default",)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.grants = cls.enterClassContext(local_grants(guard))

    def write(self, method, url, body, held):
        claims = jwt.decode(token := self.grants.issue("shop/**"), options={"verify_signature": False})
        claims["scopes"][0]["apr"] = ["*"]
        claims |= {"rules": [{"s": held, "apr": True}], "denials": True}
        grant = jwt.encode(claims, self.grants._key, "EdDSA", jwt.get_unverified_header(token))
        position = self.client.get("/products/", headers=BOT)[POSITION]
        headers = BOT | {"Ringfence-Grant": grant, POSITION: position, "Idempotency-Key": str(uuid.uuid4())}
        return getattr(self.client, method)(url, body, "application/json", headers=headers)

    def test_a_bulk_write_waits_only_for_the_rows_that_it_changes(self):
        product, other = Product.objects.create(), Product.objects.create()
        held = f"shop/offer/{Offer.objects.create(product=product).pk}"
        assert self.write("delete", "/products/", {"ids": [other.pk]}, held).status_code == 200
        assert self.write("patch", "/products/", {"ids": []}, f"shop/product/{product.pk}").status_code == 200

        problem = self.write("delete", "/products/", {"ids": [product.pk]}, held).json()
        assert (problem["error"], problem["covers"]) == ("approval_required", [held])
        assert Product.objects.filter(pk=product.pk).exists()

    def test_only_shown_fields_have_values(self):
        def columns():
            response = self.write("patch", f"/products/{product.pk}/", {"price": 9}, "shop/**")
            return response.json()["summary"]["rows"][0]["columns"]

        product = Product.objects.create()
        assert columns() == [{"name": "price"}]

        self.addCleanup(outdated_by_migrate)
        with declaring(show=["shop.Product.price"]):
            assert outdated_by_migrate() == {"shop/product/{}"}
            assert not outdated_by_migrate()
        assert columns() == [{"name": "price", "old": "10", "new": "9"}]

    def test_the_field_of_a_soft_delete_is_part_of_the_protection(self):
        self.addCleanup(outdated_by_migrate)
        with declaring(soft_delete=["shop.Novel.withdrawn_at"]):
            assert outdated_by_migrate() == {"shop/product/{}"}
            assert not outdated_by_migrate()

    def test_listed_fields_and_a_key_that_django_draws_are_generated(self):
        self.addCleanup(outdated_by_migrate)
        drawn_key = mock.patch.object(Product._meta.pk, "default", lambda: 1)
        with drawn_key, declaring(generated=["shop.Product.price"]):
            assert outdated_by_migrate() == {"shop/product/{}"}

        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT generated FROM ringfence.installed_recorders() WHERE 'price' = ANY (generated)"
            )
            assert cursor.fetchall() == [(["id", "price"],)]
