"""Runs the manual's view, which is imported before the test database exists."""

from django.db import connection
from django.test import TestCase, TransactionTestCase
from django.urls import path
from manual import locks, sell

import leasehold_locks as lh
from shop.models import Stock

urlpatterns = [path("sell/<int:id>", sell)]


class Selling:
    def test_selling(self) -> None:
        Stock.objects.create(id=42, quantity=5)
        assert [self.client.post("/sell/42").content for _ in range(2)] == [b"4", b"3"]

    def test_the_locks_are_in_the_test_database(self) -> None:
        with locks.mutex("a").lock():
            assert lh.django.connect().mutex("a").acquire(timeout=0) is None
        assert connection.vendor == "sqlite" or "distributed_locks" in connection.introspection.table_names()


class InATransaction(Selling, TestCase):
    pass


class WithoutATransaction(Selling, TransactionTestCase):
    pass
