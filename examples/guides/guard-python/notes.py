"""The guard and the model of the Django services. Create the table with a migration, as usual."""

from django.db import models
from ringfence.guard import Guard
from ringfence.guard.django import connect

guard = Guard(connect)


class Note(models.Model):
    id = models.TextField(primary_key=True)
    version = models.BigIntegerField()
    text = models.TextField()

    class Meta:
        app_label = "notes"
