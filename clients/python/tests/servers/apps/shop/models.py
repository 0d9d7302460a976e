from django.db import models


class Stock(models.Model):
    quantity = models.IntegerField()
