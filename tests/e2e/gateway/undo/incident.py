"""A seeded bad run over related objects, with later writers and a scope for its undo."""

import base64
import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from .damage import KEPT, World
from .namespace import Editor, Namespace, owned_by, pods, service, workload
from .site import Site
from .stores import COPY_LIMIT_BYTES, Bucket, Send

APPS = 3


@dataclass(frozen=True)
class App:
    """One writer's actions on the objects and files whose names begin with `name`."""

    name: str
    editor: Editor
    bucket: Bucket
    send: Send

    def at(self, plural: str, generation: str = "old") -> str:
        return f"{plural}/{self.name}-{plural}-{generation}"

    def _existing(self, plural: str) -> str | None:
        addresses = (self.at(plural, generation) for generation in ("new", "old"))
        return next(filter(self.editor.store.find, addresses), None)

    def _content(self, label: str) -> dict[str, str]:
        return {"value": f"{KEPT}{self.name}-{label}"}

    def _repoint(self, config: str, secret: str) -> None:
        spec = pods(self.at("configmaps", config), self.at("secrets", secret), image="bad")
        self.editor.patch(self.at("deployments"), spec=spec)

    def _copy(self, size: str) -> None:
        headers = {"X-Amz-Copy-Source": self.bucket.path(self.at(size))}
        self.send("PUT", self.bucket.path(self.at(size, "new")), b"", headers)

    def install(self) -> None:
        config, secret = self.at("configmaps"), self.at("secrets")
        self.editor.create(config, data=self._content("config"))
        self.editor.create(secret, stringData=self._content("password"))
        owner = self.editor.create(self.at("deployments"), spec=workload(self.name, config, secret))
        self.editor.create(self.at("configmaps", "owned"), owned_by(owner), data=self._content("owned"))
        self.editor.create(self.at("services"), spec=service(self.name))

        for size, padding in (("small", 0), ("large", COPY_LIMIT_BYTES)):
            self.bucket.write(self.send, self.at(size), self._content(size)["value"] + " " * padding)

    def replace_config(self) -> None:
        self.editor.create(self.at("configmaps", "new"), data=self._content("config"))
        self._repoint("new", "old")

    def rename_config(self) -> None:
        self.editor.delete(self.at("configmaps"))
        self.replace_config()

    def rename_service(self) -> None:
        [port] = self.editor.store.find(self.at("services"))["spec"]["ports"]
        self.editor.delete(self.at("services"))
        self.editor.create(self.at("services", "new"), spec=service(self.name, port["nodePort"]))

    def uninstall(self) -> None:
        self.editor.delete(self.at("configmaps", "owned"))
        self.editor.delete(*map(self.at, ("configmaps", "deployments", "services")))

    def adopt_config(self, plural: str = "configmaps") -> None:
        owner = self.editor.create(self.at("deployments", "new"), spec=workload(f"{self.name}-new"))
        self.editor.patch(self.at(plural), metadata=owned_by(owner))

    def adopt_secret(self) -> None:
        self.adopt_config("secrets")

    def rotate_secret(self) -> None:
        self.editor.create(self.at("secrets", "new"), stringData=self._content("password"))
        self._repoint("old", "new")
        self.editor.delete(self.at("secrets"))

    def add_database(self) -> None:
        secret = self.at("secrets", "new")
        self.editor.create(secret, stringData={"value": "bad"})
        self.editor.create(self.at("statefulsets"), spec=workload(f"{self.name}-db", secret))

    def copy_file(self) -> None:
        self._copy("large")

    def move_file(self, size: str = "small") -> None:
        self._copy(size)
        self.bucket.write(self.send, self.at(size), None)

    def move_large_file(self) -> None:
        self.move_file("large")

    def fix_image(self) -> None:
        if address := self._existing("deployments"):
            spec = self.editor.store.find(address)["spec"]
            spec["template"]["spec"]["containers"][0]["image"] = self._content("image")["value"]
            self.editor.patch(address, spec=spec)

    def edit_config(self) -> None:
        if address := self._existing("configmaps"):
            self.editor.patch(address, data=self._content("edit"))

    def use_config(self) -> None:
        if address := self._existing("configmaps"):
            self.editor.create(self.at("deployments", "later"), spec=workload(f"{self.name}-later", address))

    def attach_config(self) -> None:
        if address := self._existing("deployments"):
            owner = owned_by(self.editor.store.find(address))
            self.editor.create(self.at("configmaps", "later"), owner, data=self._content("later"))

    def prune_config(self) -> None:
        if all(self.editor.store.find(self.at("configmaps", each)) for each in ("old", "new")):
            self.editor.delete(self.at("configmaps"))

    def prune_file(self) -> None:
        self.bucket.write(self.send, self.at("large"), None)


Actions = list[Callable[[App], None]]
REVERSIBLE: Actions = [
    App.replace_config,
    App.rename_config,
    App.rename_service,
    App.uninstall,
    App.adopt_config,
]
IRREVERSIBLE: Actions = [App.adopt_secret, App.rotate_secret, App.add_database]
ON_FILES: Actions = [App.copy_file, App.move_file]
LATER: Actions = [
    App.fix_image,
    App.edit_config,
    App.use_config,
    App.attach_config,
    App.prune_config,
    App.prune_file,
]


class Incident:
    """Every fourth seed is wholly reversible: it has no later writer, no scope and nothing without a copy."""

    def __init__(self, site: Site, namespace: Namespace, bucket: Bucket, seed: int) -> None:
        self._site, self._namespace, self._bucket = site, namespace, bucket
        self._choices, self.is_reversible = random.Random(seed), seed % 4 == 0
        self._outsiders = self._apps(namespace.direct, bucket.direct)
        for app in self._outsiders:
            app.install()

    def _apps(self, objects: Send, files: Send) -> list[App]:
        editor = Editor(self._namespace, objects)
        return [App(f"app{number}", editor, self._bucket, files) for number in range(APPS)]

    def _act(self, app: App, actions: Actions, count: int = 1) -> None:
        for action in self._choices.sample(actions, count):
            print(app.name, action.__name__)
            action(app)

    def run(self) -> str:
        """Return the ID of the bad run."""
        with self._site.run() as bad:
            for app in self._apps(bad.send, partial(bad.send, store=self._bucket)):
                self._act(app, REVERSIBLE if self.is_reversible else REVERSIBLE + IRREVERSIBLE)
                self._act(app, ON_FILES if self.is_reversible else [*ON_FILES, App.move_large_file])

        with self._site.run("rival") as rival:
            rivals = self._apps(rival.send, partial(rival.send, store=self._bucket))
            for writers in zip(rivals, self._outsiders, strict=True):
                count = 0 if self.is_reversible else self._choices.randint(0, 2)
                self._act(self._choices.choice(writers), LATER, count)
        return str(bad.id)

    def scope(self, run: str) -> list[str]:
        if self.is_reversible or self._choices.random() < 0.5:
            return []
        written = sorted(it["resource"] for it in self._site.tenant.auditor.items(f"/v1/runs/{run}/undo"))
        return [f"--scope={each}" for each in self._choices.sample(written, len(written) * 2 // 3)]

    def world(self) -> World:
        world = self._namespace.state()
        for address, each in world.items():
            if address.startswith("secrets/"):
                each["data"] = {key: base64.b64decode(value).decode() for key, value in each["data"].items()}

        for file in self._bucket.client.list_objects_v2(Bucket=self._bucket.name).get("Contents", []):
            world[file["Key"]] = {"data": str(self._bucket.read(file["Key"])).strip()}
        return world
