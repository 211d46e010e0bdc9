"""An approved write to a view set without `summary` asks again for a further held change."""

import hashlib
import json
import uuid

import jwt
from django.test import SimpleTestCase, override_settings
from rest_framework import routers
from rest_framework.decorators import action
from rest_framework.response import Response
from ringfence.fingerprint import fingerprint
from ringfence.guard import Guard
from ringfence.guard.django import connect, guard_router
from ringfence.testing import local_grants
from shop.models import Offer, Product
from test_router import BOT, POSITION, Products


class Retirable(Products):
    @action(["post"], detail=True)
    def retire(self, request, pk):
        Product.objects.filter(pk=pk).update(price=0)
        for offer in Offer.objects.filter(product=pk):
            offer.delete()
        return Response()


guard = Guard(connect, agent=lambda it: it.headers.get("Authorization"))
router = routers.SimpleRouter()
router.register("products", Retirable)
urlpatterns = router.urls
guard_router(guard, router)


def digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


@override_settings(ROOT_URLCONF=__name__)
class Requests(SimpleTestCase):
    databases = ("default",)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.grants = cls.enterClassContext(local_grants(guard))

    def setUp(self):
        self.product = Product.objects.create()
        self.offers = [Offer.objects.create(product=self.product).pk for _ in range(2)]

    def requests_of(self, method, url, **rule):
        """Approve each request of a write until it has finished, and return their titles."""
        token, key, titles = self.grants.issue("shop/**"), str(uuid.uuid4()), []
        grant, header = (
            jwt.decode(token, options={"verify_signature": False}),
            jwt.get_unverified_header(token),
        )
        grant["scopes"][0]["apr"] = ["*"]
        grant |= {"rules": [{"s": "shop/**", "apr": True, **rule}], "denials": True, "judges_rows": True}
        headers = BOT | {
            POSITION: self.client.get("/products/", headers=BOT)[POSITION],
            "Idempotency-Key": key,
        }
        headers["Ringfence-Grant"] = jwt.encode(grant, self.grants._key, "EdDSA", header)

        while (response := getattr(self.client, method)(url, headers=headers)).status_code == 409:
            assert len(titles) < 3 and Offer.objects.filter(product=self.product).count() == 2
            titles.append(response.json().get("summary", {}).get("title"))
            claims = self.statement(grant, response.json()) | {"key": key}
            header["typ"] = "ringfence-approval+jwt"
            headers["Ringfence-Approval"] = jwt.encode(claims, self.grants._key, "EdDSA", header)
        assert response.status_code < 300, response.content
        assert not Offer.objects.filter(pk__in=self.offers).exists()
        return titles

    def statement(self, grant, problem):
        command = fingerprint(grant["tenant"], problem["resource"], problem["action"], problem["command"])
        claims = {name: grant[name] for name in ("iss", "tenant", "iat", "exp")}
        claims |= {
            name: problem[name]
            for name in ("resource", "action", "covers", "read_positions")
            if name in problem
        }
        claims |= dict.fromkeys(("operation", "approval"), str(uuid.uuid4()))
        claims |= {"requested_by": grant["principal"], "approved_by": "ann", "fingerprint": command}
        if summary := problem.get("summary"):
            seal = summary.pop("seal")
            shown = digest(json.dumps(summary, sort_keys=True, separators=(",", ":")))
            claims["fingerprint"] = "sha256:" + digest(f"{command} {shown}")
            claims["summary"] = {"sha256": shown, "seal": seal}
        return claims

    def test_a_held_route_asks_again_for_its_cascade(self):
        first, second = self.requests_of("delete", f"/products/{self.product.pk}/")
        assert first is None and all(f"shop/offer/{offer}" in second for offer in self.offers)

    def test_a_view_asks_for_each_kind_of_held_change(self):
        first, second = self.requests_of("post", f"/products/{self.product.pk}/retire/", a=["edit", "delete"])
        assert "offer" not in first and f"shop/offer/{self.offers[0]}" in second
