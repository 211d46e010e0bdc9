from django.urls import path
from ringfence.guard.django import discovery

from .views import ReleaseView

urlpatterns = [path("v1/releases/<id>", ReleaseView.as_view()), discovery]
