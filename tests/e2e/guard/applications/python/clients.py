"""Each application's own API for its main model."""

import base64
from typing import Any

import httpx

Json = dict[str, Any]


def _basic(name: str) -> dict[str, str]:
    return {"Authorization": f"Basic {base64.b64encode(f'{name}:test'.encode()).decode()}"}


class Helpdesk:
    name, resource, table, field = "helpdesk", "ticket", "helpdesk_ticket", "title"
    collection, item = "/api/tickets/", "/api/tickets/{}/"

    def __init__(self, http: httpx.Client) -> None:
        self.http, self.person, self.agent = http, _basic("ann"), _basic("bot")

    def body(self, text: str) -> Json:
        return {"queue": 1, "title": text, "description": "It is broken.", "priority": 3}

    def id_of(self, created: httpx.Response) -> int:
        return int(created.json()["id"])

    def change_child(self, id: int, text: str) -> httpx.Response:
        return self.http.post("/api/followups/", json={"ticket": id, "title": text}, headers=self.person)


class IHateMoney:
    name, resource, table, field = "ihatemoney", "bill", "bill", "what"
    collection, item = "/api/projects/trip/bills", "/api/projects/trip/bills/{}"

    def __init__(self, http: httpx.Client) -> None:
        self.http, self.person = http, _basic("trip")
        project = {"id": "trip", "name": "trip", "password": "test", "contact_email": "ann@example.com"}
        http.post("/api/projects", data=project).raise_for_status()
        for name in ("ann", "bob"):
            http.post(
                "/api/projects/trip/members", data={"name": name}, headers=self.person
            ).raise_for_status()
        token = http.get("/api/projects/trip/token", headers=self.person).json()["token"]
        self.agent = {"Authorization": f"Bearer {token}"}

    def body(self, text: str) -> Json:
        return {"date": "2024-01-01", "what": text, "payer": 1, "payed_for": [1], "amount": "10"}

    def id_of(self, created: httpx.Response) -> int:
        return int(created.json())

    def change_child(self, id: int, text: str) -> httpx.Response:
        body = self.body(text) | {"payed_for": [1, 2]}
        return self.http.put(self.item.format(id), json=body, headers=self.person)
