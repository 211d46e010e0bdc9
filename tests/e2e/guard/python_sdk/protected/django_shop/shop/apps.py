"""Protects the shop's models."""

from typing import Any

from django.apps import AppConfig
from ringfence.guard.django import protect_models

DECLARED: dict[str, Any] = {
    "exclude": ["shop.Log", "shop.Report"],
    "parts": ["shop.Stock.product"],
    "independent": ["shop.Stock.quantity"],
}


class Shop(AppConfig):
    name = "shop"

    def ready(self) -> None:
        protect_models(**DECLARED)
