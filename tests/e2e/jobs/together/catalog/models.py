from django.db import models


class Product(models.Model):
    cents = models.IntegerField()
    slug = models.SlugField(unique=True, null=True)

    class Meta:
        db_table = "products"


class Offer(models.Model):
    """Shows a product, which is a resource of its own."""

    product = models.ForeignKey(Product, models.CASCADE)

    class Meta:
        db_table = "offers"
