"""Four ways to reach a product's price: by its ID, in a list, by its slug, and through its offer."""

from typing import Any

from django.http import HttpRequest
from rest_framework.routers import SimpleRouter
from rest_framework.serializers import IntegerField, ModelSerializer
from rest_framework.viewsets import ModelViewSet
from ringfence.guard import Guard
from ringfence.guard.django import connect, discovery, guard_router

from .models import Offer, Product


class ProductSerializer(ModelSerializer[Product]):
    class Meta:
        model = Product
        fields = ("cents",)


class OfferSerializer(ModelSerializer[Offer]):
    cents = IntegerField(source="product.cents")

    class Meta:
        model = Offer
        fields = ("cents",)

    def update(self, instance: Offer, validated_data: Any) -> Offer:
        ProductSerializer().update(instance.product, validated_data["product"])
        return instance


class Products(ModelViewSet[Product]):
    queryset = Product.objects.all()
    serializer_class = ProductSerializer

    def filter_queryset(self, queryset: Any) -> Any:
        return queryset.filter(id=self.request.query_params["id"]) if self.action == "list" else queryset


class Slugs(Products):
    lookup_field = "slug"


class Offers(ModelViewSet[Offer]):
    queryset = Offer.objects.all()
    serializer_class = OfferSerializer


def agent(request: HttpRequest) -> str | None:
    return "bot-pricing" if request.headers.get("Authorization") == "Bearer bot-token" else None


router = SimpleRouter(trailing_slash=False)
for view_set in (Products, Slugs, Offers):
    router.register(view_set.__name__.lower(), view_set, view_set.__name__)
guard_router(Guard(connect, agent=agent), router, direct=True)
urlpatterns = [*router.urls, discovery]
