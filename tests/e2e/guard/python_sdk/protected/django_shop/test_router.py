"""`guard_router`, and read positions in Django."""

import uuid
from dataclasses import fields
from unittest import mock

import jwt
import pytest
from asgiref.sync import async_to_sync
from django.db import OperationalError, connection
from django.http import HttpResponse
from django.test import SimpleTestCase, override_settings
from django.test.utils import CaptureQueriesContext
from django.urls import include, path
from django.utils.connection import ConnectionDoesNotExist
from django.views.decorators.cache import never_cache
from rest_framework import routers, serializers, viewsets
from rest_framework.decorators import action
from rest_framework.response import Response
from ringfence import ConfigurationError
from ringfence._common.log import guard_log
from ringfence.guard import DISCOVERY_PATH, Guard
from ringfence.guard._database.tags import untagged
from ringfence.guard._django.models import resources_in
from ringfence.guard._django.views import view_of
from ringfence.guard._protection.naming import Naming
from ringfence.guard._web.startup import endpoint_of
from ringfence.guard.django import connect, discovery, etag, guard_router, guarded, start
from ringfence.testing import local_grants
from shop.models import Bargain, Book, Log, Offer, Product, Stock, Tag
from test_models import outdated_by_migrate, sql

POSITION = "Ringfence-Read-Position"
BOT = {"Authorization": "bot", "Ringfence-Run": "any"}
guard = Guard(connect, agent=lambda it: it.headers.get("Authorization"), unguarded=["POST /products/search/"])
in_middleware = []


def interleave(get_response):
    def middleware(request):
        while in_middleware:
            with untagged():  # This stands for a person's request.
                in_middleware.pop()()
        return get_response(request)

    return middleware


class Standby:
    def db_for_read(self, model, **hints):
        return "standby"


class BulkRouter(routers.DefaultRouter):
    collection, *others = routers.DefaultRouter.routes
    bulk = collection.mapping | {"patch": "bulk_update", "delete": "bulk_destroy"}
    routes = (collection._replace(mapping=bulk), *others)


class ProductSerializer(serializers.ModelSerializer):
    class Meta:
        model = Product
        fields = ("id", "price")

    def to_representation(self, row):
        shown = super().to_representation(row)
        if self.context["view"].action == "retrieve" and isinstance(row, Product):
            stock = Stock.objects.filter(product=row).values_list("quantity")
            shown |= {"tags": [tag.slug for tag in row.tags.all()], "stock": list(stock)}
        return shown


class TagSerializer(serializers.ModelSerializer):
    class Meta:
        model = Tag
        fields = "__all__"


class Products(viewsets.ModelViewSet):
    queryset = Product.objects.all()
    serializer_class = ProductSerializer

    def perform_update(self, serializer):
        Stock.objects.filter(product=serializer.save()).update(**self.request.data.get("stock", {}))

    def bulk_update(self, request):
        return Response(Product.objects.filter(id__in=request.data["ids"]).update(price=1))

    def bulk_destroy(self, request):
        return Response(Product.objects.filter(id__in=request.data["ids"]).delete()[0])

    @action(["post"], detail=False)
    def search(self, request):
        return self.list(request)

    @action(["get", "post", "delete"], detail=True)
    def star(self, request, pk):
        return Response()


class Prices(viewsets.ViewSet):
    def create(self, request):
        return Response(Product.objects.filter(id=request.data["product"]).update(price=1))


class Tags(viewsets.ModelViewSet):
    queryset = Tag.objects.all()
    lookup_field = "slug"
    serializer_class = TagSerializer
    destroy = guarded(guard, "tags", "retire", protected=True)(viewsets.ModelViewSet.destroy)


class Archive(Products):
    pass


def register():
    first, second = BulkRouter(), routers.SimpleRouter()
    first.register("products", Products)
    for view_set in (Prices, Tags, Archive, type("Plain", (Prices,), {})):
        second.register(view_set.__name__.lower(), view_set, view_set.__name__)
    for model in (Bargain, Book, Log, Stock):
        second.register(model._meta.model_name, type("Views", (Products,), {"queryset": model.objects.all()}))
    return first, [path("", include(second.urls))]


router, included = register()
urlpatterns = [*router.urls, *included, discovery]
# The second call replaces the first.
guard_router(guard, router, included)
guard_router(
    guard,
    router,
    included,
    exclude=[Archive, (Products, "search")],
    options={
        (Products, "edit"): {"disregards_independent": lambda command: "stock" not in command},
        Prices: {"resource": "shop/price", "action": "edit", "creates": False},
    },
    direct=[Products, Tags],
)


class Router(SimpleTestCase):
    """These tests commit, because a transaction's own changes never conflict."""

    databases = ("default",)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.grants = cls.enterClassContext(local_grants(guard))

    def setUp(self):
        self.product, self.other = Product.objects.create(), Product.objects.create()
        self.stock = Stock.objects.create(product=self.product)
        self.url, self.resource = f"/products/{self.product.pk}/", f"shop/product/{self.product.pk}"

    def read(self, url="/products/"):
        return self.client.get(url, headers=BOT)[POSITION]

    def write(self, method, url, body, position="", grant=None):
        headers = {"Ringfence-Grant": grant or self.grants.issue("shop/**"), POSITION: position}
        headers |= BOT | {"Idempotency-Key": str(uuid.uuid4())}
        return getattr(self.client, method)(url, body, "application/json", headers=headers)

    def conflicts(self, *arguments):
        response = self.write(*arguments)
        assert response.status_code in (200, 204, 412), response.content
        return response.json()["resources"] if response.status_code == 412 else []

    def edit(self):
        self.product.price += 1
        self.product.save()

    def test_a_sale_stops_a_nested_quantity_but_not_a_price(self):
        position = self.read(self.url)
        self.stock.quantity = 4
        self.stock.save()
        assert self.conflicts("patch", self.url, {"stock": {"quantity": 15}}, position) == [self.resource]
        assert not self.conflicts("patch", self.url, {"price": 12}, position)
        assert Stock.objects.values_list("quantity", "product__price").get(id=self.stock.id) == (4, 12)

    def test_an_agent_changes_a_part_without_a_parent_only_after_a_read(self):
        sql("ALTER TABLE shop_stock ALTER product_id DROP NOT NULL")
        self.addCleanup(sql, "DELETE FROM shop_stock; ALTER TABLE shop_stock ALTER product_id SET NOT NULL")
        assert not self.conflicts("patch", self.url, {"stock": {"product": None}}, self.read())
        stock = Stock.objects.filter(id=self.stock.id)
        earlier = self.read()
        assert stock.update(quantity=4) == 1

        with mock.patch.object(Products, "perform_update", lambda *_: stock.update(quantity=15)):
            [conflict] = self.conflicts("patch", self.url, {"stock": {}}, earlier)
            assert conflict.startswith("shop/product/~null.shop_stock.") and stock.get().quantity == 4
            assert not self.conflicts("patch", self.url, {"stock": {}}, self.read())
        assert stock.get().quantity == 15

    def test_a_bulk_write_needs_a_direct_read_of_an_edited_row(self):
        body = {"ids": [self.product.pk, self.other.pk]}
        for method in ("patch", "delete"):
            listed = self.read()
            self.edit()
            for url in ("/products/", f"{self.url}?fields=id", f"{self.url[:-1]}.json"):
                assert self.conflicts(method, "/products/", body, f"{listed},{self.read(url)}") == [
                    self.resource
                ]
            assert not self.conflicts(method, "/products/", body, f"{listed},{self.read(self.url)}")
        assert self.read(self.url).startswith(f"{self.resource}=")

    def test_an_agents_direct_read_has_an_etag_that_is_enough_to_save(self):
        def save(etag):
            headers = {"Ringfence-Grant": self.grants.issue("shop/**"), "Idempotency-Key": str(uuid.uuid4())}
            headers |= BOT | {"If-Match": etag}
            return self.client.patch(self.url, {"price": 12}, "application/json", headers=headers).status_code

        for get in (self.client.get, async_to_sync(self.async_client.get)):
            in_middleware.append(self.edit)
            assert save(get(self.url, headers=BOT)["ETag"]) == 412
        read = self.client.get(self.url, headers=BOT)
        assert f"{self.resource};{read['Ringfence-Version']}=" in read[POSITION]
        assert save(read["ETag"]) == 200

        # An agent's job keeps a version only if the response names its resource.
        assert "Ringfence-Resource" not in read
        assert "ETag" not in self.client.get(self.url)
        assert "ETag" not in self.client.get(f"{self.url}?fields=id", headers=BOT)

    def test_a_later_message_can_read_and_edit_again(self):
        oldest = self.read()
        assert not self.conflicts("patch", self.url, {"price": 1}, f"{oldest},writer={1:032x}")
        later = f"{oldest},writer={2:032x}"
        assert self.conflicts("patch", self.url, {"price": 2}, later) == [self.resource]
        assert not self.conflicts("patch", self.url, {"price": 2}, f"{later},{self.read(self.url)}")

    def test_a_read_by_slug_names_its_row(self):
        oldest = self.read()
        tag = Tag.objects.create(slug=str(self.product.pk + 10**6))
        url, resource = f"/tags/{tag.slug}/", f"shop/tag/{tag.pk}"
        assert self.conflicts("patch", url, {}, f"{oldest},{self.read(f'{url}?fields=id')}") == [resource]

        read = self.client.get(url, headers=BOT)
        assert read[POSITION].startswith(f"{resource}=") and "ETag" in read
        assert not self.conflicts("patch", url, {}, f"{oldest},{read[POSITION]}")
        assert "=" not in self.read("/tags/absent/")
        assert "Ringfence-Resource" not in self.client.get(url)

    def test_a_404_for_a_hidden_row_is_not_a_direct_read(self):
        position = self.read(self.url)
        self.edit()
        with mock.patch.object(Products, "queryset", Product.objects.none()):
            hidden = self.read(self.url)
            with CaptureQueriesContext(connection) as log:
                assert (self.client.get(self.url).status_code, len(log)) == (404, 0)
        assert self.conflicts("patch", self.url, {"price": 12}, f"{position.rpartition('=')[2]},{hidden}")

    def test_a_cascade_spares_an_unseen_row(self):
        position = self.read(self.url)
        offer = Offer.objects.create(product=self.product)
        assert self.conflicts("delete", self.url, {}, position) == [f"shop/offer/{offer.pk}"]
        assert not self.conflicts("delete", self.url, {}, self.read())

    def test_a_row_in_the_body_is_checked_from_before_the_middleware(self):
        for get in (self.client.get, async_to_sync(self.async_client.get)):
            in_middleware.append(self.edit)
            position = get("/products/", headers=BOT)[POSITION]
            assert self.conflicts("post", "/prices/", {"product": self.product.pk}, position) == [
                self.resource
            ]
            assert not self.conflicts("post", "/prices/", {"product": self.other.pk}, position)

    def test_a_search_or_a_creation_is_enough_to_save(self):
        assert self.write("put", self.url, {"price": 1}).status_code == 428
        found = self.client.post("/products/search/", headers=BOT)
        assert not self.conflicts("put", f"{self.url[:-1]}.json", {"price": 1}, found[POSITION])
        created = self.write("post", "/products/", {})
        assert not self.conflicts(
            "put", f"/products/{created.json()['id']}/", {"price": 1}, created[POSITION]
        )

    def test_the_rule_of_a_row_asks_for_an_approval_of_the_bulk_write(self):
        claims = jwt.decode(token := self.grants.issue("shop/**"), options={"verify_signature": False})
        claims["scopes"][0]["apr"] = ["delete"]
        claims |= {"rules": [{"s": self.resource, "a": ["delete"], "apr": True}], "denials": True}
        grant = jwt.encode(claims, self.grants._key, "EdDSA", jwt.get_unverified_header(token))
        arguments = ("/products/", {"ids": [self.product.pk]}, position := self.read(), grant)
        problem = self.write("delete", *arguments).json()
        assert (problem["covers"], problem["read_positions"]) == (["shop/product/**"], position)
        assert not self.conflicts("patch", *arguments)

    def test_people_cause_no_further_query(self):
        def queries(prefix):
            url = f"/{prefix}/{self.product.pk}/"
            with CaptureQueriesContext(connection) as log:
                for response in (self.client.get(url), self.client.patch(url, {}, "application/json")):
                    assert (response.status_code, response.get(POSITION)) == (200, None)
            return [each["sql"] for each in log]

        assert queries("products") == queries("archive") != []
        assert "ringfence" not in str(queries("products"))

    @override_settings(DATABASE_ROUTERS=["ringfence.guard.django.PrimaryRouter", "test_router.Standby"])
    def test_only_agents_read_from_the_primary(self):
        for send, url in (
            (self.client.get, "/products/"),
            (self.client.post, "/products/search/"),
            (self.client.get, self.url),
        ):
            assert send(url, headers=BOT).status_code == 200
            with pytest.raises(ConnectionDoesNotExist):
                send(url)

    def test_a_read_without_a_position_is_refused(self):
        with connection.execute_wrapper(mock.Mock(side_effect=OperationalError)):
            assert self.client.get("/products/", headers=BOT).json()["error"] == "busy"

    def test_an_incomplete_setup_fails(self):
        with override_settings(MIDDLEWARE=[]):
            for call in (start, lambda: self.write("post", "/products/", {})):
                with pytest.raises(ConfigurationError, match="LookupMiddleware"):
                    call()

        sql("SELECT ringfence.unprotect('shop_tag')")
        with pytest.raises(ConfigurationError, match=r"shop_tag.*`migrate`"):
            start()
        outdated_by_migrate()
        start()

    def test_routes_follow_the_view_sets(self):
        routes = self.client.get(DISCOVERY_PATH).json()["routes"]
        assert {" ".join(it[name] for name in ("method", "path", "resource", "action")) for it in routes} >= {
            "POST /products/ shop/product create",
            "DELETE /products/ shop/product delete",
            "PATCH /products/{pk}/ shop/product/{pk} edit",
            "DELETE /products/{pk}/star/ shop/product/{pk} star.delete",
            "POST /book/search/ shop/product search",
            "PUT /book/{pk}/ shop/product/{pk} edit",
            "PUT /bargain/{pk}/ shop/product/{pk} edit",
            "PUT /tags/{slug}/ shop/tag edit",
            "DELETE /tags/{slug}/ tags retire",
        }
        for closed in ("/archive/", "/plain/", "/log/", "/stock/"):
            assert self.write("post", closed, {}).json()["field"] == "route"
        for url in (f"{self.url}star/", f"/bargain/{self.product.pk}/"):
            assert "=" not in self.read(url)

    def test_closed_actions_are_logged_once(self):
        def logged(**arguments):
            router = routers.DefaultRouter()
            for view_set in (Products, Tags, Prices):
                router.register(view_set.__name__, view_set, view_set.__name__)
            with self.assertLogs("ringfence.guard", "INFO") as log:
                guard_router(guard, router, **arguments)
            return log.output

        [closed] = logged(direct=[Products])
        assert "`create` of Prices is closed" in closed
        assert logged(direct=True) == [closed]

    def test_a_closed_view_set_names_its_cause(self):
        def detail(url):
            response = self.write("post", url, {})
            assert response.status_code == 403
            return response.json()["detail"]

        assert "shop.Stock is a part of shop/product, by `parts`" in detail("/stock/")
        assert "a `resource` in `options`" in detail("/stock/")
        assert "has no `queryset`" in detail("/log/")
        assert "is not guarded" in detail("/archive/")
        assert self.client.delete(f"/stock/{self.stock.pk}/").status_code == 204

    def test_start_warns_of_the_view_set_of_a_part_until_its_owner_decides(self):
        stocks = type("Stocks", (Products,), {"queryset": Stock.objects.all()})
        router = routers.DefaultRouter()
        router.register("products", Products)
        router.register("stock", stocks)

        def urls(**arguments):
            guard_router(guard, router, **arguments)
            return override_settings(ROOT_URLCONF=type("Urls", (), {"urlpatterns": router.urls}))

        def warnings(**arguments):
            with urls(**arguments), mock.patch.object(guard_log, "warning") as warn:
                start()
            messages = [call.args[0] % call.args[1:] for call in warn.call_args_list]
            return [each for each in messages if "`parts`" in each]

        [warning] = warnings()
        assert "Stocks" in warning and "shop.Stock is a part of shop/product" in warning
        options = {stocks: {"resource": "shop/product"}}
        assert warnings(exclude=[stocks]) == warnings(options=options) == []

        url = f"/stock/{self.stock.pk}/"
        with urls(options=options):
            position = self.read()
            self.edit()
            assert self.conflicts("delete", url, {}, position) == [self.resource]
            assert self.conflicts("delete", url, {}, self.read()) == []

    def test_start_warns_of_a_view_set_that_agents_can_write_but_never_read_directly(self):
        def warning(*others, **arguments):
            router = routers.SimpleRouter()
            for view_set in (Products, Tags):
                router.register(view_set.__name__, view_set, view_set.__name__)
            guard_router(guard, router, **arguments)
            urls = type("Urls", (), {"urlpatterns": [*router.urls, *others]})
            with override_settings(ROOT_URLCONF=urls), mock.patch.object(guard_log, "warning") as warn:
                start()
            return [call.args[1] for call in warn.call_args_list if "never read" in call.args[0]]

        assert warning() == ["Products, Tags"]
        assert warning(direct=[Products]) == ["Tags"]
        assert warning(direct=True) == warning(direct=[Tags], exclude=[Products]) == []
        view = etag(guard, "shop/tag/{id}", direct=True)(lambda request, id: None)
        assert warning(path("tag/<id>", view), direct=[Products]) == []

        # A read of one row does not show the others that share its resource.
        with mock.patch.dict(resources_in("default").namings, {Tag: Naming("shelf", ("shelf_id",))}):
            assert warning(direct=True) == ["Tags"]

    def warnings_at_start(self, words):
        with mock.patch.object(guard_log, "warning") as warn:
            start()
        return [text for call in warn.call_args_list if words in (text := call.args[0] % call.args[1:])]

    def test_the_options_are_off_by_default(self):
        router = routers.SimpleRouter()
        router.register("products", Products)
        guard_router(guard, router)
        plain = guarded(guard, "note", "edit")(lambda request, write: None)
        shown = etag(guard, "shop/product/{pk}")(lambda request, pk: HttpResponse())
        urls = type("Urls", (), {"urlpatterns": [*router.urls, path("shown/<pk>", shown)]})

        def enabled(view):
            route = endpoint_of(view).route
            names = {each.name for each in fields(route)} - {"resource", "action", "conflicts"}
            return {name for name in names if getattr(route, name)}

        [detail] = (each.callback for each in router.urls if each.name == "product-detail")
        assert enabled(view_of(detail, "patch")) == {"protected", "positions", "escape"}
        assert enabled(plain) == {"versioned"}
        with override_settings(ROOT_URLCONF=urls):
            assert "=" not in self.read(self.url) + self.read(f"/shown/{self.product.pk}")

    def test_a_wrong_argument_fails(self):
        for arguments, message in (
            ({"exclude": ["Products"]}, "does not apply to 'Products'"),
            ({"exclude": [(Products, "destroy")]}, r"use one of .*\(Products, 'delete'\)"),
            ({"options": {(Tags, "delete"): {}}}, "does not apply"),
            ({"options": {Products: {"cover": []}}}, "unknown options"),
            ({"options": {Products: {"resource": "product/{id}"}}}, "lacks"),
            ({"options": {Prices: {"previews": True}}}, "give it a `resource`"),
            ({"direct": [Prices]}, "does not apply to Prices"),
            ({"using": "other"}, "call `protect_models`"),
        ):
            with pytest.raises(ConfigurationError, match=message):
                guard_router(guard, *register(), **arguments)

        for arguments, message in (
            ((guard, routers.SimpleRouter()), "no view set"),
            ((guard, [path("", never_cache(Products.as_view({"post": "create"})))]), "a decorator wraps"),
        ):
            with pytest.raises(ConfigurationError, match=message):
                guard_router(*arguments)
