"""Views that call guarded views, check `If-Match`, take locks or queue events, and a large project."""

import uuid
from contextlib import suppress
from unittest import mock

import jwt
from django.db import connection, connections, transaction
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, TransactionTestCase, override_settings
from django.urls import path
from django.views.decorators.http import condition
from notes.models import Note
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ModelViewSet
from ringfence.guard import ExternalEffect, Guard
from ringfence.guard.django import connect, discovery, etag, guarded, start
from ringfence.testing import local_grants

READER = {"Ringfence-Read": "true"}
BOT = {"Authorization": "bot"}
rollbacks, connects = [], []


def counted_connect():
    connects.append(None)
    return connect()


guard = Guard(
    counted_connect,
    agent=lambda request: request.headers.get("Authorization"),
    on_rollback=lambda request: rollbacks.append(request.path),
)


def shared(action="edit", resource="note/{id}", **options):
    return guarded(guard, resource, action, **{"protected": True, "positions": False, **options})


def append(request, id):
    note = Note.objects.get(id=id)
    note.text += "!"
    note.save()
    return {}


INNER = {
    "same": shared(methods=["POST"])(append),
    "action": shared("delete")(append),
    "unversioned": shared(versioned=False)(append),
    "create": shared("create", versioned=False)(lambda request, id: Note.objects.create(text="new").id),
    "effect": shared(effect=ExternalEffect(60))(append),
    "alone": shared(alone=True)(append),
    "key": shared(business_key=lambda _: "key")(append),
    "header": shared(command_headers=["X-Mode"])(append),
    "column": shared(protected=False)(lambda request, write, id: append(request, id)),
}


def call_inner(request, id):
    append(request, id)
    inner_request = request
    if "new" in request.GET:
        inner_request = HttpRequest()
        inner_request.method = "PUT"
    with suppress(Exception):
        INNER[request.GET["inner"]](inner_request, id=int(request.GET.get("id", id)))
    return HttpResponse()


def batch(view):
    """Return a view that sends each note's edit to `view`, in a request of its own."""

    def edit_all(request, id):
        for note in Note.objects.all():
            view(RequestFactory().put("/"), id=note.id)
        return HttpResponse()

    return edit_all


class Bulk(APIView):
    authentication_classes = ()

    @shared(resource="notes/all", versioned=False)
    def put(self, request, id, partial=False):
        return Response({"count": Note.objects.update(text=request.data["text"]), "partial": partial})

    @shared(resource="notes/all", versioned=False)
    def patch(self, request, id):
        response = self.put(request, id=id, partial=True)
        response.data["method"] = "PATCH"
        return response


class Inheriting(ModelViewSet):
    update = shared("replace")(ModelViewSet.update)


class Overriding(Inheriting):
    partial_update = shared("edit")(ModelViewSet.partial_update)


@shared()
async def async_inner(request, id):
    await Note.objects.filter(id=id).aupdate(text="async")
    return HttpResponse()


@shared()
async def async_outer(request, id):
    return await async_inner(request, id=id)


def count_up(request, write, id):
    return {"version": write.next_version(None), "command": write.command}


counter = guarded(guard, "counter/{id}", "edit", validate=lambda _: "validated")(count_up)


def locking(request, id):
    def is_free():
        with connections["second"].cursor() as person:
            return person.execute("SELECT pg_try_advisory_xact_lock(7)").fetchone()[0]

    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_lock(%s)", [7])
        if request.GET["end"] == "manual":
            transaction.set_autocommit(False)
            append(request, id)
            transaction.commit()
        elif request.GET["end"] == "atomic":
            transaction.atomic(append)(request, id)
        else:
            append(request, id)
        is_hidden = request.GET["end"] != "statement"
        cursor.execute("SELECT release()" if is_hidden else "SELECT pg_advisory_unlock(7)")
    if request.GET["end"] == "manual":
        transaction.rollback()
        transaction.set_autocommit(True)
    return HttpResponse("free" if is_free() else "held")


def plain(request, id):
    return HttpResponse(status=int(request.GET.get("status", 200)))


own_etag = condition(etag_func=lambda request, id: "own")
urlpatterns = [
    path("<int:id>", etag(guard, "note/{id}")(shared()(plain))),
    path("<int:id>/outer", shared()(call_inner)),
    path("<int:id>/unversioned", shared(versioned=False)(call_inner)),
    path("<int:id>/import", shared(resource="notes/all", creates=True)(call_inner)),
    path("<int:id>/batch", shared(resource="notes/all", versioned=False)(batch(shared()(append)))),
    path("<int:id>/bulk", Bulk.as_view()),
    path("<int:id>/inheriting", Inheriting.as_view({"patch": "partial_update"})),
    path("<int:id>/overriding", Overriding.as_view({"patch": "partial_update"})),
    discovery,
    path("<int:id>/async", async_outer),
    path("<int:id>/counter", guarded(guard, "counter/{id}", "edit")(lambda r, write, id: counter(r, id=id))),
    path("<int:id>/locking", shared()(locking)),
    path("<int:id>/below", shared()(own_etag(plain))),
    path("<int:id>/above", own_etag(shared()(plain))),
    *(path(f"<int:id>/{number}", shared()(plain)) for number in range(20)),
]


class BatchRemedies:
    """URLs of their own, because `positions` adds a query to every read of a project."""

    batch_route = shared(resource="notes/all", positions=True)
    urlpatterns = (
        path("<int:id>", plain),
        path("<int:id>/function", batch_route(batch(append))),
        path("<int:id>/positions", batch_route(batch(shared(positions=True)(append)))),
    )


@override_settings(ROOT_URLCONF=__name__)
class Habits(TransactionTestCase):
    databases = "__all__"

    def setUp(self):
        self.grants = self.enterContext(local_grants(guard))
        self.note = Note.objects.create(text="old")
        self.url, self.resource = f"/{self.note.id}", f"note/{self.note.id}"
        rollbacks.clear()

    def headers(self, *scopes, versioned=True, **options):
        grant = self.grants.issue(*scopes or [self.resource], **options)
        headers = BOT | {"Ringfence-Grant": grant, "Idempotency-Key": str(uuid.uuid4())}
        return headers | (
            {"If-Match": self.client.get(self.url, headers=BOT | READER)["ETag"]} if versioned else {}
        )

    def needing_approval(self, headers, scope, action, **added):
        claims = jwt.decode(headers["Ringfence-Grant"], options={"verify_signature": False}) | added
        next(each for each in claims["scopes"] if each["s"] == scope)["apr"] = [action]
        header = jwt.get_unverified_header(headers["Ringfence-Grant"])
        return headers | {"Ringfence-Grant": jwt.encode(claims, self.grants._key, "EdDSA", header)}

    def put(self, suffix, headers):
        """Return the outcome or the error, and the notes' texts, which are then reset."""
        response = self.client.put(self.url + suffix, headers=headers)
        texts = " ".join(note.text for note in Note.objects.order_by("id"))
        Note.objects.update(text="old")
        return response.get("Ringfence-Outcome") or response.json()["error"], texts

    def test_a_bulk_patch_that_calls_the_put_is_one_write(self):
        headers = self.headers("notes/all", "note/**", versioned=False)
        for outcome in ("created", "replayed"):
            response = self.client.patch(
                f"{self.url}/bulk", {"text": "a"}, "application/json", headers=headers
            )
            assert response.json() == {"count": 1, "partial": True, "method": "PATCH"}
            assert response["Ringfence-Outcome"] == outcome

    def test_a_batch_that_calls_a_versioned_view_is_told_the_remedies(self):
        def headers():
            return self.headers("notes/all", "note/**", versioned=False)

        problem = self.client.put(f"{self.url}/batch", headers=headers()).json()
        assert problem["error"] == "forbidden"
        assert "plain function" in problem["detail"] and "read positions" in problem["detail"]

        with override_settings(ROOT_URLCONF=BatchRemedies):
            for remedy in ("/function", "/positions"):
                read = self.client.get(self.url, headers=headers())
                position = {"Ringfence-Read-Position": read["Ringfence-Read-Position"]}
                assert self.put(remedy, headers() | position) == ("created", "old!")
                assert self.put(remedy, headers() | position) == ("stale_version", "old")

    def test_an_inner_view_runs_once_if_the_write_meets_its_rules(self):
        for inner in ("same", "same&new", "action", "unversioned"):
            assert self.put(f"/outer?inner={inner}", self.headers()) == ("created", "old!!"), inner
        assert self.put("/async", self.headers()) == ("created", "async")

        other = Note.objects.create(text="old")
        suffix = f"/outer?inner=unversioned&id={other.id}"
        assert self.put(suffix, self.headers("note/**")) == ("created", "old! old!")

    def test_an_inner_view_with_a_version_column_gets_the_write(self):
        headers = self.headers(f"counter{self.url}", versioned=False) | {"If-None-Match": "*"}
        response = self.client.put(f"{self.url}/counter", headers=headers)
        assert (response.json(), response["ETag"]) == ({"version": 1, "command": "validated"}, '"1"')

    def test_an_inner_view_keeps_its_action_and_approval(self):
        for suffix in ("/outer?inner=action", "/outer?inner=action&new"):
            assert self.put(suffix, self.headers(actions=["edit"])) == ("action_not_permitted", "old")
            # The inner view may also change rows in the grant's other scopes.
            for scope in (self.resource, "note/0"):
                headers = self.needing_approval(self.headers(self.resource, "note/0"), scope, "delete")
                assert self.put(suffix, headers) == ("approval_required", "old")

        headers = self.needing_approval(self.headers(), self.resource, "archive")
        assert self.put("/outer?inner=action", headers) == ("created", "old!!")
        assert self.put("/outer?inner=unversioned&id=0", self.headers()) == ("out_of_scope", "old")

    def test_an_inner_view_reports_a_denial_as_one(self):
        rules = [{"s": self.resource, "a": ["delete"], "apr": True, "deny": True}]
        headers = self.needing_approval(self.headers(), self.resource, "delete", rules=rules)
        assert self.put("/outer?inner=action", headers) == ("action_not_permitted", "old")
        assert self.put("/outer?inner=same", headers | {"Idempotency-Key": "other"}) == ("created", "old!!")

    def test_a_patch_is_published_with_its_own_action_if_it_has_one(self):
        routes = self.client.get("/.well-known/ringfence-guard", headers=BOT).json()["routes"]
        actions = {route["path"]: route["action"] for route in routes if route["method"] == "PATCH"}
        assert (actions["/{id}/inheriting"], actions["/{id}/overriding"]) == ("replace", "edit")

    def test_an_inner_view_creates_no_row_that_a_rule_denies_it(self):
        for action, expected in (
            ("create", ("action_not_permitted", "old")),
            ("ban", ("created", "old! new")),
        ):
            rules = [{"s": f"note/{self.note.id + 1}", "a": [action], "apr": True, "deny": True}]
            headers = self.needing_approval(
                self.headers("notes/all", self.resource, versioned=False), "notes/all", "other", rules=rules
            )
            assert self.put("/import?inner=create", headers) == expected

    def test_an_inner_view_keeps_its_version_and_options(self):
        assert self.put("/unversioned?inner=same", self.headers(versioned=False)) == ("forbidden", "old")
        for inner in ("same&id=0", "effect", "alone", "key", "header", "column"):
            assert self.put(f"/outer?inner={inner}", self.headers("note/**")) == ("forbidden", "old"), inner

    def test_a_views_own_check_of_if_match_applies_only_to_its_own_etags(self):
        def status(suffix, headers):
            return self.client.put(self.url + suffix, headers=headers).status_code

        for suffix in ("/below", "/above"):
            assert [status(suffix, {"If-Match": tag}) for tag in ('"own"', '"other"')] == [200, 412]
            assert status(suffix, self.headers()) == 200
            assert status(suffix, self.headers() | {"If-Match": '"999999"'}) == 412

    def test_an_advisory_lock_lasts_until_the_real_commit(self):
        function = "FUNCTION release() RETURNS boolean LANGUAGE sql AS 'SELECT pg_advisory_unlock(7)'"
        connection.cursor().execute(f"CREATE {function}")
        for end, expected in (("statement", b"held"), ("atomic", b"held"), ("manual", b"free")):
            url = f"{self.url}/locking?end={end}"
            assert self.client.put(url).content == b"free", end
            assert self.client.put(url, headers=self.headers()).content == expected, end

    def test_the_owner_hears_of_a_rollback(self):
        for is_atomic in (False, True):
            rollbacks.clear()
            with mock.patch.dict(connection.settings_dict, ATOMIC_REQUESTS=is_atomic):
                for status in (200, 422):
                    self.client.put(f"{self.url}?status={status}", headers=self.headers())
                    self.client.put(f"{self.url}?status={status}")
            assert rollbacks == [self.url]

    def test_start_prepares_each_guard_once(self):
        connects.clear()
        with mock.patch.object(guard, "check", wraps=guard.check) as check:
            start()
        assert check.call_count == 1 and len(connects) < 10
