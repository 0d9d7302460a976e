"""Runs the modules of docs/django.md, which are imported before the test database exists."""

from django.core.management import call_command
from django.db import connection, transaction
from django.db.models.signals import pre_migrate
from django.test import TestCase, TransactionTestCase
from django.urls import path

import leasehold_locks as lh
from shop import views
from shop.locks import locks
from shop.models import Stock

VIEWS = "sell", "restock", "read_too_early"
urlpatterns = [path(f"{view}/<int:id>", getattr(views, view)) for view in VIEWS]


class Selling:
    def test_selling(self) -> None:
        Stock.objects.create(id=42, quantity=5)
        assert [self.client.post("/sell/42").content for _ in range(2)] == [b"4", b"3"]

    def test_the_lock_ends_with_the_request(self) -> None:
        Stock.objects.create(id=42, quantity=5)
        assert [self.client.post("/restock/42").content for _ in range(2)] == [b"6", b"7"]
        assert not locks.mutex("stock/42").locked()

    def test_a_lost_lock_rolls_the_request_back(self) -> None:
        Stock.objects.create(id=42, quantity=5)
        self.enterContext(lh.testing.isolated()).lost("stock/42")
        assert self.client.post("/restock/42").status_code == 500
        assert Stock.objects.get().quantity == 5

    def test_the_locks_are_in_the_test_database(self) -> None:
        with locks.mutex("a").lock():
            assert locks.mutex("a").acquire(timeout=0) is None
        if connection.vendor == "postgresql":
            cursor = self.enterContext(connection.cursor())
            cursor.execute("SET search_path = leasehold")
            self.addCleanup(cursor.execute, "RESET search_path")
        assert connection.vendor == "sqlite" or "distributed_locks" in connection.introspection.table_names()


class InATransaction(Selling, TestCase):
    def test_only_the_applications_transaction_keeps_a_lock(self) -> None:
        mutex = locks.mutex("a")
        with mutex.lock():
            Stock.objects.create(id=1, quantity=5).delete()
        assert not mutex.locked()
        with transaction.atomic():
            with mutex.lock():
                Stock.objects.create(id=2, quantity=5)
            assert mutex.locked()
        assert not mutex.locked()


class WithoutATransaction(Selling, TransactionTestCase):
    def test_the_command_is_a_job(self) -> None:
        assert call_command("report") == "0 sold out"
        assert [run.scheduled.hour for run in locks.history("report")] == [3]

    def test_migrating_holds_the_lock(self) -> None:
        def note(**_: object) -> None:
            held.append(locks.mutex("migrate").locked())

        held: list[bool] = []
        pre_migrate.connect(note)
        self.addCleanup(pre_migrate.disconnect, note)
        call_command("migrate_locked", verbosity=0)
        assert held == [True]
