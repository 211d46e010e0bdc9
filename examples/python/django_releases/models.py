from django.db import models


class Release(models.Model):
    id = models.TextField(primary_key=True)
    version = models.BigIntegerField()
    artifact = models.TextField()

    class Meta:
        db_table = "releases"
