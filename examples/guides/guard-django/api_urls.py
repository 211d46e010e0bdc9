"""The guide's notes on Django REST framework. Save it in `notes/`."""

from rest_framework.routers import SimpleRouter
from rest_framework.serializers import ModelSerializer
from rest_framework.viewsets import ModelViewSet
from ringfence.guard.django import discovery, guard_router

from .models import Note
from .urls import guard


class NoteSerializer(ModelSerializer[Note]):
    class Meta:
        model = Note
        fields = ("id", "text")


class Notes(ModelViewSet[Note]):
    queryset = Note.objects.all()
    serializer_class = NoteSerializer


router = SimpleRouter(trailing_slash=False)
router.register("notes", Notes)
guard_router(
    guard,
    router,
    exclude=[(Notes, "delete")],
    options={(Notes, "create"): {"resource": "notes/new"}},
    direct=True,
)
urlpatterns = [*router.urls, discovery]
