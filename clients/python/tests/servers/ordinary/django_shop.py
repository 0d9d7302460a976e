"""The shop's tables as Django's models."""

import django
from django.apps.registry import Apps
from django.conf import settings
from django.db import models

if not settings.configured:
    settings.configure()
    django.setup()


class Model(models.Model):
    id = models.AutoField(primary_key=True)

    class Meta:
        abstract = True
        app_label = "ordinary"
        # A registry of their own gives the models reverse relations without an entry in INSTALLED_APPS.
        apps = Apps(["ordinary"])


class Customer(Model):
    name = models.TextField()
    balance = models.IntegerField()
    last_page = models.TextField()

    class Meta(Model.Meta):
        db_table = "customer"


class Product(Model):
    name = models.TextField()
    stock = models.IntegerField()

    class Meta(Model.Meta):
        db_table = "product"


class Order(Model):
    customer = models.ForeignKey(Customer, models.CASCADE, related_name="orders")
    status = models.TextField()
    total = models.IntegerField()

    class Meta(Model.Meta):
        db_table = "orders"


class Tag(Model):
    name = models.TextField(unique=True)

    class Meta(Model.Meta):
        db_table = "tag"


class Event(Model):
    name = models.TextField()

    class Meta(Model.Meta):
        db_table = "event"
