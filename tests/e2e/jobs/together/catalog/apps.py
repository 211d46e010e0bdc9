from django.apps import AppConfig
from ringfence.guard.django import protect_models


class CatalogConfig(AppConfig):
    name = "jobs.together.catalog"

    def ready(self) -> None:
        protect_models(resources={"catalog.Product": "product/{id}", "catalog.Offer": "offer/{id}"})
