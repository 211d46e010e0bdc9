"""Protects all models of the guide's application. Save it in `notes/`."""

from django.apps import AppConfig
from ringfence.guard.django import protect_models


class NotesConfig(AppConfig):
    name = "notes"

    def ready(self) -> None:
        protect_models(exclude=["auth", "contenttypes"], resources={"notes.Note": "note/{id}"})
