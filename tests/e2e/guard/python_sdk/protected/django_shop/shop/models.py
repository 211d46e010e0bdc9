"""The shop's models."""
# mypy: ignore-errors

from django.db import models


class Tag(models.Model):
    slug = models.SlugField(unique=True)


class Product(models.Model):
    price = models.IntegerField(default=10)
    tags = models.ManyToManyField(Tag, blank=True)


class Book(Product):
    pass


class Novel(Book):
    withdrawn_at = models.DateTimeField(null=True)


class Bargain(Product):
    class Meta:
        proxy = True


class Stock(models.Model):
    product = models.OneToOneField(Product, models.CASCADE)
    quantity = models.IntegerField(default=5)
    updated = models.DateTimeField(auto_now=True)


class Offer(models.Model):
    product = models.ForeignKey(Product, models.CASCADE)
    tags = models.ManyToManyField(Tag)


class Log(models.Model):
    time = models.DateTimeField(primary_key=True)
    tags = models.ManyToManyField(Tag)


class Report(models.Model):
    class Meta:
        managed = False
