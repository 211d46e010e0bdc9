"""The agent's tools, which are the same with and without ringfence."""

from collections.abc import Callable

import httpx

from .journal import Journal
from .model import MISSING, SAVED
from .plan import Plan

NO_ANSWER = "The shop did not answer."


class Tools:
    def __init__(self, shop: httpx.Client, journal: Journal, plan: Plan) -> None:
        self._shop, self._journal, self._job = shop, journal, plan.job
        self._caught = (httpx.TransportError,) if plan.catches_errors else ()

    def all(self) -> list[Callable[..., str]]:
        return [
            self.get_product,
            self.list_products,
            self.discount,
            self.reprice,
            self.deliver,
            self.restock,
            self.label,
            self.remove,
            self.create,
            self.purge,
        ]

    def get_product(self, id: int) -> str:
        try:
            response = self._shop.get(f"/products/{id}")
        except self._caught:
            return NO_ANSWER
        self._journal.add("read", product=id)
        if response.status_code == 404:
            return MISSING
        return response.text if response.is_success else f"Error {response.status_code}"

    def list_products(self, first: int) -> str:
        self._journal.add("listing", job=self._job, product=first)
        try:
            response = self._shop.get("/products", params={"first": first})
        except self._caught:
            return NO_ANSWER
        self._journal.add("listed", product=first)
        return response.text if response.is_success else f"Error {response.status_code}"

    def discount(self, reference: str, id: int, cents: int) -> str:
        return self._write("PUT", f"/products/{id}/cents", reference, cents)

    def reprice(self, reference: str, id: int, cents: int) -> str:
        return self._write("PUT", f"/products/{id}/price", reference, cents)

    def deliver(self, reference: str, stocks: dict[str, int]) -> str:
        return self._write("POST", "/deliveries", reference, stocks)

    def restock(self, reference: str, id: int, stock: int) -> str:
        return self._write("PUT", f"/products/{id}/stock", reference, stock)

    def label(self, reference: str, id: int, label: str) -> str:
        return self._write("PUT", f"/products/{id}/label", reference, label)

    def remove(self, reference: str, id: int) -> str:
        return self._write("DELETE", f"/products/{id}", reference)

    def create(self, reference: str, label: str) -> str:
        return self._write("POST", "/products", reference, label)

    def purge(self, reference: str, id: int) -> str:
        return self._write("POST", f"/products/{id}/purge", reference)

    def _write(self, method: str, path: str, reference: str, value: object = 0) -> str:
        self._journal.add("writing", reference=reference)
        try:
            response = self._shop.request(method, path, json={"reference": reference, "value": value})
        except self._caught:
            return NO_ANSWER
        if response.status_code == 412:
            self._journal.add("conflict", reference=reference)
        return f"{SAVED if response.is_success else f'Error {response.status_code}'}: {response.text}"
