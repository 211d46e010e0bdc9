"""The agent's tools, which send reads and writes with `GuardAuth`, as in the guide."""

from collections.abc import Callable

import httpx

from .journal import Journal
from .model import MISSING, SAVED

NO_ANSWER = "The shop did not answer."


class Tools:
    def __init__(self, shop: httpx.Client, journal: Journal, catches_errors: bool) -> None:
        self._shop, self._journal = shop, journal
        self._caught = (httpx.TransportError,) if catches_errors else ()

    def all(self) -> list[Callable[..., str]]:
        return [
            self.get_product,
            self.discount,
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

    def discount(self, reference: str, id: int, cents: int) -> str:
        return self._write("PUT", f"/products/{id}/cents", reference, cents)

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

    def _write(self, method: str, path: str, reference: str, value: int | str = 0) -> str:
        self._journal.add("writing", reference=reference)
        try:
            response = self._shop.request(method, path, json={"reference": reference, "value": value})
        except self._caught:
            return NO_ANSWER
        return f"{SAVED if response.is_success else f'Error {response.status_code}'}: {response.text}"
