"""Derives the resource of each row from a Django project's models."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from django.apps import apps
from django.db import router
from django.db.models import ForeignKey, Model

from ...errors import ConfigurationError
from .._protection import naming as names
from .._protection.naming import Naming, listed, naming_from

# The primary keys of these are credentials, which change records and rejections would reveal.
_CREDENTIALS = {
    "django.contrib.sessions.base_session.AbstractBaseSession",
    "rest_framework.authtoken.models.Token",
}


class Resources:
    """The checked arguments of `protect_models`. `namings` has the models to protect."""

    def __init__(
        self,
        using: str,
        exclude: Collection[str],
        resources: Mapping[str, str],
        parts: Collection[str],
        ignore: Collection[str],
        independent: Collection[str],
        show: Sequence[str],
        generated: Collection[str],
        soft_delete: Collection[str],
    ) -> None:
        excluded = {model for label in listed("exclude", exclude) for model in _excluded_by(label)}
        models = [
            model
            for model in apps.get_models(include_auto_created=True)
            if not model._meta.proxy and router.allow_migrate_model(using, model)
        ]
        self._models = [model for model in models if not is_left_out(model, excluded)]
        self.excluded = excluded
        self.excluded_tables = [model._meta.db_table for model in models if is_left_out(model, excluded)]

        self._templates = {self._model("resources", label): text for label, text in resources.items()}
        self._parts = self._fields("parts", parts)
        self._ignored = self._fields("ignore", ignore)
        self._independent = self._fields("independent", independent)
        self._shown = self._fields("show", show)
        self._generated = self._fields("generated", generated)
        self._soft_delete = self._fields("soft_delete", soft_delete)
        self.namings = {model: self._naming(model, ()) for model in self._models}

        owners: dict[str, type[Model]] = {}
        for model in self._models:
            if (other := owners.setdefault(model._meta.db_table, model)) is not model:
                raise cannot_protect(model, f"{other._meta.label} has the same table; make it a proxy")

    def has_parent(self, model: type[Model]) -> bool:
        """Return whether the model's rows are named after those of another model."""
        return model not in self._templates and (self.namings[model].is_part or bool(model._meta.parents))

    def sharing(self, naming: Naming) -> list[type[Model]]:
        """Return the models whose rows make up the same resources."""
        return [model for model, each in self.namings.items() if each.collection == naming.collection]

    def independent_columns(self, model: type[Model]) -> set[str]:
        return {field.column for field in self._independent if field.model is model}

    def shown_columns(self, model: type[Model]) -> list[str]:
        return [field.column for field in self._shown if field.model is model]

    def generated_columns(self, model: type[Model]) -> set[str]:
        # The database cannot see a default that Django computes.
        key: Any = model._meta.pk
        drawn = {key.column} if callable(key.default) and key.has_default() and not key.is_relation else set()
        return drawn | {field.column for field in self._generated if field.model is model}

    def soft_delete_columns(self, model: type[Model]) -> set[str]:
        return {field.column for field in self._soft_delete if field.model is model}

    def ignored_columns(self, model: type[Model]) -> set[str]:
        # Every save sets these, so they would turn each independent change into an ordinary one.
        stamps = {str(each.column) for each in model._meta.local_fields if getattr(each, "auto_now", False)}
        stamps -= {*self.namings[model].key, *self.independent_columns(model)}
        return stamps | {field.column for field in self._ignored if field.model is model}

    def _model(self, option: str, label: str) -> type[Model]:
        if (model := _model_named(option, label)) not in self._models:
            raise ConfigurationError(f"`{option}` names {label}, which is not protected; remove that entry")
        return model

    def _fields(self, option: str, labels: Collection[str]) -> list[Any]:
        found = []
        for label in listed(option, labels):
            owner, _, name = label.rpartition(".")
            fields = {each.name: each for each in self._model(option, owner)._meta.local_fields}
            if name not in fields:
                raise ConfigurationError(
                    f"`{option}` names {label}, which is not in that model's table; use one of {[*fields]}"
                )
            found.append(fields[name])
        return found

    def _naming(self, model: type[Model], children: tuple[type[Model], ...]) -> Naming:
        meta: Any = model._meta
        links = [field for field in self._parts if field.model is model]
        if len(links) + (model in self._templates) > 1 or model in children:
            raise cannot_protect(model, "a row belongs to exactly one resource; correct `parts`")

        if model in self._templates:
            return naming_from(meta.label, self._templates[model], [it.column for it in meta.local_fields])
        if links:
            return replace(self._through(links[0], children), is_part=True)
        if meta.auto_created:
            relations = meta.auto_created._meta.local_many_to_many
            [relation] = (each for each in relations if each.remote_field.through is model)
            return replace(self._through(meta.get_field(relation.m2m_field_name()), children), is_part=True)

        if not meta.managed:
            raise cannot_protect(model, "an unmanaged model may have no table; name it in `resources`")
        # Only a direct parent, or the model behind a proxy, has its link in this table.
        parents = {link for link in meta.parents.values() if link in meta.local_fields}
        if len(parents) > 1:
            raise cannot_protect(model, "the model has several parents; name it in `resources`")
        if parents:
            return self._through(parents.pop(), children)

        key = tuple(field.column for field in getattr(meta, "pk_fields", [meta.pk]))
        return Naming(f"{meta.app_label}/{meta.model_name}", key)

    def _through(self, link: Any, children: tuple[type[Model], ...]) -> Naming:
        """Name a row after the one to which its foreign key points. With a null, it is its own resource."""
        model, target = link.model, link.related_model
        if not isinstance(link, ForeignKey):
            problem = "is not a required foreign key or a nullable one; name the parent's field in `parts`"
            raise cannot_protect(model, f"`{link.name}` {problem}")

        if (parent := target._meta.concrete_model) not in self._models:
            raise cannot_protect(model, f"its parent {parent._meta.label} is not protected; protect both")
        naming = self._naming(parent, (*children, model))
        if naming.key != (link.target_field.column,):
            # By its own key, a write could restore a deleted row under a new key unnoticed.
            own = f"{model._meta.app_label}/{model._meta.model_name}/{{{link.column}}}"
            raise cannot_protect(
                model, f"its table lacks the key of {naming.template}; name it in `resources`, as `{own}`"
            )
        return replace(naming, key=(str(link.column),))


def cannot_protect(model: type[Model], problem: str) -> ConfigurationError:
    return names.cannot_protect(model._meta.label, problem)


def is_left_out(model: Any, excluded: set[type[Model]]) -> bool:
    if model in excluded or _CREDENTIALS & {f"{base.__module__}.{base.__name__}" for base in model.__mro__}:
        return True
    return bool(model._meta.auto_created) and is_left_out(model._meta.auto_created, excluded)


def _excluded_by(label: str) -> list[type[Model]]:
    for application in apps.get_app_configs():
        if application.label == label:
            return list(application.get_models())
    return [_model_named("exclude", label)]


def _model_named(option: str, label: str) -> type[Model]:
    try:
        model = apps.get_model(label)
    except (LookupError, ValueError):
        raise ConfigurationError(
            f"`{option}` names {label!r}, which is not an installed model; "
            "use a label such as `shop.Product`, or `shop.Product.price` for a field"
        ) from None
    if model._meta.proxy:
        raise ConfigurationError(f"`{option}` names the proxy {label}; name the model that has the table")
    return model
