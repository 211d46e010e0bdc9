"""One job, and the rows that it has written."""

import subprocess
from collections.abc import Callable
from typing import Any
from uuid import uuid4

import ringfence

from approvals.rules.tenant import Tenant
from harness.api import HTTP

from .driver import Driver, Lease
from .shop import Shop


class BaseOrder:
    send: Callable[..., Any]

    def __init__(
        self,
        shop: Shop,
        client: ringfence.Client,
        scope: Callable[[str], Any] = str,
        **options: Any,
    ) -> None:
        """`scope` makes the write set from the order's resource."""
        self.shop, self.client, self.name = shop, client, uuid4().hex
        self.resource, self.url = f"order/{self.name}", f"{shop.front.url}/orders/{self.name}"
        self._write_set = scope(self.resource)
        self.assign(**options)

    def assign(self, redo: bool = False, **options: Any) -> None:
        self.assignment = self.client.assign_job(self.name, self._write_set, redo=redo, **options)

    def write(self, lease: Any, action: str, text: str = "", method: str = "POST", **options: Any) -> int:
        """Make a write as the guide says, and return the ID of its row."""
        try:
            response = self.send(lease, action, text, method, **options)
        except ringfence.AlreadyWritten as earlier:
            response = earlier.response
        response.raise_for_status()
        return int(response.json()["id"])

    def step(self, lease: Any, action: str, undoes: str | None = None) -> Any:
        return lease.step(action, self.write, lease, action, undoes=undoes)

    @property
    def rows(self) -> dict[int, str]:
        return self.shop.rows(self.name)

    @property
    def effects(self) -> list[str]:
        return list(self.rows.values())

    @property
    def job(self) -> Any:
        return self.client.get_job(self.assignment)

    @property
    def outcomes(self) -> list[str]:
        return [entry["outcome"] for entry in self.job["history"]]


class Order(BaseOrder):
    """An order whose worker is in a driver."""

    def __init__(
        self,
        driver: Driver,
        tenant: Tenant,
        client: ringfence.Client,
        shop: Shop,
        **options: Any,
    ) -> None:
        super().__init__(shop, client, **options)
        self._driver, self._tenant = driver, tenant

    def take(self, driver: Driver | None = None, **options: Any) -> Lease:
        defaults = {"url": self.client.urls[0], "ttl_ms": 60_000, "wait_ms": 0}
        token = self._tenant.orchestrator.token
        return Lease(driver or self._driver, assignment=self.assignment, token=token, **defaults | options)

    def cancel(self, assignment: str, **options: Any) -> None:
        """Cancel an ID through the worker's client."""
        token = self._tenant.orchestrator.token
        self._driver.call("cancel", url=self.client.urls[0], token=token, assignment=assignment, **options)

    def send(self, lease: Lease, action: str, text: str = "", method: str = "POST", **options: Any) -> Any:
        return lease.send(self.shop.via, method, f"{self.url}/{action}", {"text": text}, **options)

    def resolve(self, step: str, *options: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        arguments = ("job", "resolve", self.name, step, *options, "--evidence", "checked the rows")
        return self._tenant.cluster.cli(*arguments, token=self._tenant.orchestrator.token, check=check)


class PythonOrder(BaseOrder):
    """An order whose worker is in the test's process."""

    request: Callable[..., Any] = HTTP.request

    def take(self, **options: Any) -> ringfence.TakenLease:
        return self.client.take(self.assignment, ttl=60, **options)

    def send(
        self,
        lease: Any,
        action: str,
        text: str = "",
        method: str = "POST",
        name: str | None = None,
        **options: Any,
    ) -> Any:
        auth = self.shop.auth(lease, name)
        return self.request(method, f"{self.url}/{action}", json={"text": text}, auth=auth, **options)
