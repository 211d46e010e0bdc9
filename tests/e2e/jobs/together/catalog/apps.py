from django.apps import AppConfig
from ringfence.guard.django import protect_models


class CatalogConfig(AppConfig):
    name = "jobs.together.catalog"

    def ready(self) -> None:
        protect_models()
