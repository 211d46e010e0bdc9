"""A guarded view of Django REST framework.

Authentication, permissions and content negotiation run before the guard. The method accepts `**kwargs`,
because the framework can pass further arguments such as `partial`. In a `ModelViewSet`, also guard the
inherited `create` and `destroy`, or leave them out of `http_method_names`.
"""

from rest_framework import serializers
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.viewsets import ViewSet
from ringfence.guard import Write
from ringfence.guard.django import discovery, guarded

from notes import Note, guard


class NoteSerializer(serializers.ModelSerializer[Note]):
    class Meta:
        model = Note
        fields = ("text",)


class Notes(ViewSet):
    @guarded(guard, "note/{pk}", "edit")
    def update(self, request: Request, write: Write, pk: str, **kwargs: object) -> Response:
        note = Note.objects.filter(id=pk).first() or Note(id=pk)
        serializer = NoteSerializer(note, request.data)
        serializer.is_valid(raise_exception=True)
        serializer.save(version=write.next_version(note.version))
        return Response(serializer.data)


router = SimpleRouter(trailing_slash=False)
router.register("v1/notes", Notes, "note")
urlpatterns = [*router.urls, discovery]
