"""A model without a version."""

from django.db import models


class Note(models.Model):
    id = models.AutoField(primary_key=True)
    text = models.TextField()


class Tag(models.Model):
    id = models.AutoField(primary_key=True)
    name = models.TextField(unique=True)
    note = models.ForeignKey(Note, models.CASCADE)
