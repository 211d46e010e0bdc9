"""View sets whose rows are in another database, have an inherited key, or have several versions."""

import uuid
from unittest import mock

from django.test import SimpleTestCase, override_settings
from django.urls import include, path, resolve
from rest_framework import routers, serializers, versioning, viewsets
from ringfence.guard import Guard
from ringfence.guard.django import connect, guard_router, start
from ringfence.testing import local_grants
from shop.models import Book, Novel, Product, Stock

POSITION = "Ringfence-Read-Position"
BOT = {"Authorization": "bot", "Ringfence-Run": "any"}
guard = Guard(connect, agent=lambda request: request.headers.get("Authorization"))


class Elsewhere:
    """Has no `allow_migrate`, so both databases have every table."""

    def __init__(self, reads=(), writes=()):
        self.reads, self.writes = reads, writes

    def db_for_read(self, model, **hints):
        return "other" if model in self.reads else None

    def db_for_write(self, model, **hints):
        return "other" if model in self.writes else None


class Products(viewsets.ModelViewSet):
    queryset = Product.objects.all()
    fields = ("id", "price", "tags")

    def get_serializer_class(self):
        fields = ("id", "tags") if self.request.version == "v1" else self.fields
        meta = type("Meta", (), {"model": self.queryset.model, "fields": fields})
        return type("Serializer", (serializers.ModelSerializer,), {"Meta": meta})


class Fixed(Products):
    queryset = Product.objects.using("other")


class Chosen(Products):
    def get_queryset(self):
        return Product.objects.using(self.request.query_params["database"])


class Books(Products):
    queryset = Book.objects.all()
    lookup_field = "id"


class Novels(Books):
    queryset = Novel.objects.all()


class Versioned(Products):
    versioning_class = versioning.NamespaceVersioning


def router_of(*view_sets):
    router = routers.SimpleRouter()
    for view_set in view_sets:
        router.register(view_set.__name__.lower(), view_set, view_set.__name__)
    return router


router, v1, v2 = router_of(Products, Fixed, Chosen, Books, Novels), router_of(Versioned), router_of(Versioned)
guard_router(guard, router, v2, direct=True)
guard_router(guard, v1)
urlpatterns = [*router.urls, path("v1/", include((v1.urls, "v1"))), path("v2/", include((v2.urls, "v2")))]


@override_settings(ROOT_URLCONF=__name__)
class ViewSets(SimpleTestCase):
    databases = ("default", "other")

    def setUp(self):
        self.grants = self.enterContext(local_grants(guard))
        self.id = Product.objects.create().id
        Product.objects.using("other").create(id=self.id)

    def read(self, url):
        return self.client.get(url, headers=BOT)[POSITION]

    def put(self, url, position, scope="shop/**"):
        headers = BOT | {"Ringfence-Grant": self.grants.issue(scope), "Idempotency-Key": str(uuid.uuid4())}
        return self.client.put(url, {"price": 1}, "application/json", headers=headers | {POSITION: position})

    def assert_closed(self, url, model="shop.Product"):
        position = self.read(url)
        Product.objects.using("other").filter(id=self.id).update(price=20)
        before = [Product.objects.using(each).get(id=self.id).price for each in self.databases]

        problem = self.put(url, position).json()
        assert (problem.get("error"), problem.get("field")) == ("forbidden", "route"), problem
        assert f"{model} is in the database 'other'" in problem["detail"]
        assert [Product.objects.using(each).get(id=self.id).price for each in self.databases] == before
        assert self.client.put(url, {"price": 30}, "application/json").status_code == 200

    def test_a_retrieve_that_omits_a_join_table_is_not_direct(self):
        url = f"/products/{self.id}/"
        assert "=" in self.read(url)
        with mock.patch.object(Products, "fields", ("id", "price")):
            assert "=" not in self.read(url)

    def test_a_router_to_another_database_closes_the_view_set(self):
        with override_settings(DATABASE_ROUTERS=[Elsewhere([Product], [Product])]):
            self.assert_closed(f"/products/{self.id}/")

    @override_settings(DATABASE_ROUTERS=[Elsewhere(reads=[Product])])
    def test_a_router_of_only_reads_leaves_the_view_set_open(self):
        url = f"/products/{self.id}/"
        assert self.put(url, self.read(url)).status_code == 200
        assert Product.objects.using("default").get(id=self.id).price == 1

    def test_a_part_or_a_child_in_another_database_closes_the_view_set(self):
        for model in (Stock, Book, Product.tags.through):
            with override_settings(DATABASE_ROUTERS=[Elsewhere([model], [model])]):
                self.assert_closed(f"/products/{self.id}/", model._meta.label)

    def test_a_queryset_of_another_database_closes_the_view_set(self):
        self.assert_closed(f"/fixed/{self.id}/")
        self.assert_closed(f"/chosen/{self.id}/?database=other")

        url = f"/chosen/{self.id}/?database=default"
        assert self.put(url, self.read(url)).status_code == 200

    def test_a_manager_of_another_database_creates_nothing(self):
        headers = BOT | {"Ringfence-Grant": self.grants.issue("shop/**"), "Idempotency-Key": "create"}
        with mock.patch.object(Product._default_manager, "_db", "other"):
            response = self.client.post("/products/", {}, "application/json", headers=headers)
        assert response.json().get("error") == "forbidden"

    def test_another_models_database_is_only_reported(self):
        with override_settings(DATABASE_ROUTERS=[Elsewhere([Stock], [Stock])]):
            with self.assertLogs("ringfence.guard", "WARNING") as log:
                start()
            assert "shop.Stock" in " ".join(log.output)

        offer = Product.offer_set.field.model
        with override_settings(DATABASE_ROUTERS=[Elsewhere([offer], [offer])]):
            url = f"/products/{self.id}/"
            assert self.put(url, self.read(url)).status_code == 200

    def test_an_inherited_id_is_the_key_of_the_resource(self):
        for name, id in (("books", Book.objects.create().id), ("novels", Novel.objects.create().id)):
            url = f"/{name}/{id}/"
            assert (position := self.read(url)).startswith(f"shop/product/{id}=")
            assert self.put(url, position, f"shop/product/{id}").status_code == 200

    def test_direct_covers_every_version_of_a_url(self):
        """The reference states this limit, because the guard cannot see what a serializer omits."""
        with mock.patch.object(versioning.NamespaceVersioning, "determine_version", return_value="v1"):
            response = self.client.get(f"/v2/versioned/{self.id}/", headers=BOT)
        assert response.json() == {"id": self.id, "tags": []}
        assert response[POSITION].startswith(f"shop/product/{self.id}=")

    def test_a_version_that_omits_a_field_can_be_left_out_of_direct(self):
        older, newer = f"/v1/versioned/{self.id}/", f"/v2/versioned/{self.id}/"
        listed = self.read("/products/")
        Product.objects.filter(id=self.id).update(price=20)
        assert self.put(newer, f"{listed},{self.read(older)}").status_code == 412
        assert self.put(newer, f"{listed},{self.read(newer)}").status_code == 200

    def test_schema_generators_see_the_applications_own_class(self):
        """An extension of drf-spectacular applies only if `cls` is exactly its target."""
        assert resolve(f"/products/{self.id}/").func.cls is Products
