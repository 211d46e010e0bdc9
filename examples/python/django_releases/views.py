import re
from typing import Any

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views import View
from ringfence.guard import Guard, Rejection, Write, version_headers
from ringfence.guard.django import connect, guarded, problem_response
from ringfence.names import is_resource_id

from .models import Release

IMMUTABLE = re.compile(r"sha256:[0-9a-fA-F]{64}|[0-9a-fA-F]{40}|[0-9]+\.[0-9]+\.[0-9]+")

guard = Guard(connect)


def validate_pointer(body: Any) -> dict[str, str]:
    if not isinstance(body, dict) or not isinstance(body.get("artifact"), str):
        raise ValueError("`artifact` must be a string")
    if unknown := body.keys() - {"artifact"}:
        raise Rejection("unknown_field", "send only `artifact`", field=min(unknown))
    if not IMMUTABLE.fullmatch(body["artifact"]):
        raise Rejection("mutable_reference", "use a digest, a full commit ID or an exact version")
    return body


class ReleaseView(View):
    def get(self, request: HttpRequest, id: str) -> HttpResponse:
        if not is_resource_id(id) or not (release := Release.objects.filter(id=id).first()):
            return problem_response(Rejection("not_found", "release not found"))
        return JsonResponse({"artifact": release.artifact}, headers=version_headers(release.version))

    @guarded(guard, "release/{id}", "deploy", validate=validate_pointer, previews=True)
    def put(self, request: HttpRequest, write: Write, id: str) -> HttpResponse:
        release = Release.objects.select_for_update().filter(id=id).first() or Release(id=id)
        release.version = write.next_version(release.version)
        release.artifact = write.command["artifact"]
        write.changed("artifact")
        release.save()
        return JsonResponse({"artifact": release.artifact})
