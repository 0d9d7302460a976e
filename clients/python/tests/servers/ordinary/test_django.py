"""Programs after Django's guides to transactions, queries, signals and several databases."""

import time
from concurrent.futures import wait
from contextlib import suppress

import pytest
from django.db import IntegrityError, connection, transaction
from django.db.models import F, Sum
from django.db.models.signals import post_save
from django.http import JsonResponse
from django.test import Client, override_settings
from django.urls import path

from .django_shop import Customer, Event, Order, Product, Tag
from .shop import SHORT_TTL, WAIT, Declined, at_once, in_thread, on

pytestmark = pytest.mark.usefixtures("django_databases")


@on("postgres", "mysql", "sqlite")
def test_workers_sell_in_a_transaction_inside_the_lock(locks, db):
    @locks.exclusive("stock/1", timeout=WAIT)
    @transaction.atomic
    def sell():
        product = Product.objects.get(id=1)
        product.stock -= 1
        product.save()

    at_once(4, sell)
    assert db.stock() == [6, 10, 10]


def test_workers_get_or_create_a_row_without_a_unique_index(locks, db):
    def first_visit():
        with locks.mutex("welcome").lock(timeout=WAIT):
            return Event.objects.get_or_create(name="welcome")[1]

    assert sorted(at_once(3, first_visit)) == [False, False, True]
    assert db.events() == ["welcome"]


def test_a_request_fills_a_cache_that_another_reads_before_the_commit(locks, db):
    cache = {}

    def revenue():
        with locks.mutex("cache/revenue").lock(timeout=WAIT):
            if not cache:
                cache.update(Order.objects.aggregate(revenue=Sum("total")))
            return cache["revenue"]

    with transaction.atomic():
        Event.objects.create(name="dashboard")
        assert revenue() == in_thread(revenue).result() == 60
    assert db.events() == ["dashboard"]


def test_an_atomic_request_logs_each_call_to_a_limited_service(locks, db):
    def quote(request):
        for carrier in request.GET.getlist("carrier"):
            with locks.mutex("shipping-api").lock(timeout=WAIT):
                Event.objects.create(name=carrier)
        return JsonResponse({"quotes": Event.objects.count()})

    with override_settings(ROOT_URLCONF=(path("quote", quote),)):
        assert Client().get("/quote?carrier=air&carrier=sea").json() == {"quotes": 2}
        assert Client().get("/quote?carrier=rail").json() == {"quotes": 3}
    assert db.events() == ["air", "sea", "rail"]


def test_an_on_commit_hook_takes_the_lock_again_to_publish_a_file(locks, db, tmp_path):
    def publish():
        with locks.mutex("feed").lock(timeout=WAIT):
            (tmp_path / "draft").rename(tmp_path / "feed")
            Event.objects.create(name="published")

    with transaction.atomic():
        transaction.on_commit(publish)
        with locks.mutex("feed").lock(timeout=WAIT):
            (tmp_path / "draft").write_text("tea")
            Event.objects.create(name="drafted")
    assert (tmp_path / "feed").read_text() == "tea"
    assert db.events() == ["drafted", "published"]


def test_an_on_commit_hook_waits_for_a_task_that_needs_the_lock(locks, db):
    def index(pk):
        with locks.mutex("search-index").lock(timeout=WAIT):
            Event.objects.create(name=f"indexed {Tag.objects.get(id=pk).name}")

    with transaction.atomic():
        transaction.on_commit(lambda: in_thread(index, tag.id).result())
        with locks.mutex("search-index").lock(timeout=WAIT):
            tag = Tag.objects.create(name="new")
    assert db.events() == ["indexed new"]


@on("postgres", "mysql", "sqlite")
def test_an_import_skips_duplicates_with_savepoints(locks, db):
    with transaction.atomic():
        for name in ["red", "red", "blue", "red"]:
            with suppress(IntegrityError), transaction.atomic():
                with locks.mutex("translation-api").lock(timeout=WAIT):
                    Tag.objects.create(name=name.upper())
    assert db.column("SELECT name FROM tag ORDER BY id") == ["RED", "BLUE"]


def test_a_signal_receiver_appends_to_a_file_for_each_save(locks, db, tmp_path):
    def journal(instance, **_):
        with locks.mutex("journal").lock(timeout=WAIT), (tmp_path / "journal").open("a") as file:
            print(instance.name, file=file)
            Event.objects.create(name=instance.name)

    post_save.connect(journal, sender=Tag)
    try:
        with transaction.atomic():
            Tag.objects.create(name="red")
            Tag.objects.create(name="blue")
    finally:
        post_save.disconnect(journal, sender=Tag)
    assert (tmp_path / "journal").read_text().split() == db.events() == ["red", "blue"]


def test_two_apps_with_their_own_clients_share_a_rate_limit(locks, other, db):
    with transaction.atomic():
        with locks.mutex("crm-api").lock(timeout=WAIT):
            Event.objects.create(name="billing")
        with other.mutex("crm-api").lock(timeout=WAIT):
            Event.objects.create(name="support")
    assert db.events() == ["billing", "support"]


@pytest.mark.parametrize(
    ("kind", "query"),
    [
        ("postgres", "SELECT revenue()"),
        ("postgres", "SELECT (SELECT sum(total) FROM orders), now(), current_setting('TimeZone')"),
        ("mysql", "SELECT SUM(total), DATE_FORMAT(NOW(), '%Y') FROM orders"),
    ],
    ids=["function", "builtins", "mysql"],
)
def test_a_report_is_mailed_once_although_its_callers_roll_back(locks, query):
    mails = []

    @locks.exclusive("report", once_for="{day}", timeout=WAIT)
    def report(day):
        with connection.cursor() as cursor:
            cursor.execute(query)
            mails.append(cursor.fetchone()[0])

    for _ in range(3):
        with suppress(Declined), transaction.atomic():
            Event.objects.create(name="checkout")
            report("monday")
            raise Declined
    assert mails == [60]


def test_a_job_that_reads_in_a_nested_atomic_mails_each_customer_once(locks, db):
    mails = []

    @locks.exclusive("statement", once_for="{pk}", timeout=WAIT)
    @transaction.atomic
    def mail_statement(pk):
        customer = Customer.objects.prefetch_related("orders").get(id=pk)
        mails.append((customer.name, len(customer.orders.all())))

    with transaction.atomic():
        Event.objects.create(name="statements")
        for pk in [1, 2, 1]:
            mail_statement(pk)
    assert mails == [("Ann", 2), ("Bob", 1)]
    assert db.events() == ["statements"]


def test_a_job_archives_to_a_second_database_once_although_the_first_rolls_back(locks, db, archive):
    @locks.exclusive("archive", once_for="{pk}", timeout=WAIT)
    def archive_order(pk):
        with transaction.atomic(using="archive"):
            Event.objects.using("archive").create(name=Order.objects.get(id=pk).status)

    for _ in range(2):
        with suppress(Declined), transaction.atomic():
            Event.objects.create(name="cleanup")
            archive_order(1)
            raise Declined
    assert (db.events(), archive.events()) == ([], ["paid"])


def test_relays_drain_an_outbox_in_order(locks, db):
    Event.objects.bulk_create(Event(name=name) for name in "abcde")
    sent = []

    def relay():
        with locks.mutex("outbox").lock(timeout=WAIT), transaction.atomic():
            for event in Event.objects.select_for_update(skip_locked=True).order_by("id")[:2]:
                sent.append(event.name)
                event.delete()

    at_once(3, relay)
    assert (sent, db.events()) == (list("abcde"), [])


def test_an_export_iterates_over_a_server_side_cursor_once_although_its_caller_rolls_back(locks, tmp_path):
    @locks.exclusive("export", once_for="{day}", timeout=WAIT)
    def export(day):
        with (tmp_path / day).open("a") as file:
            for order in Order.objects.select_related("customer").order_by("id").iterator(chunk_size=2):
                print(order.customer.name, file=file)

    for _ in range(2):
        with transaction.atomic():
            export("monday")
            transaction.set_rollback(True)
    assert (tmp_path / "monday").read_text().split() == ["Ann", "Ann", "Bob"]


def test_an_export_with_copy_is_uploaded_once_although_its_caller_rolls_back(locks):
    uploads = []

    @locks.exclusive("export", once_for="{day}", timeout=WAIT)
    def export(day):
        with connection.cursor() as cursor, cursor.copy("COPY product (name) TO STDOUT") as copy:
            uploads.append(sorted(name for [name] in copy.rows()))

    for _ in range(2):
        with transaction.atomic():
            export("monday")
            transaction.set_rollback(True)
    assert uploads == [["jam", "oil", "tea"]]


def test_an_import_copies_several_downloads_in_one_transaction(locks, db):
    with transaction.atomic(), connection.cursor() as cursor:
        for download in [b"a\nb\n", b"c\n"]:
            with locks.mutex("supplier-ftp").lock(timeout=WAIT):
                with cursor.copy("COPY event (name) FROM STDIN") as copy:
                    copy.write(download)
    assert db.events() == ["a", "b", "c"]


@on("mysql")
def test_a_checkout_reads_and_then_reserves_stock_with_f_expressions(locks, db):
    with transaction.atomic():
        for product in Product.objects.filter(id__lt=3):
            with locks.mutex(f"warehouse-api/{product.id}").lock(timeout=WAIT):
                Product.objects.filter(id=product.id, stock__gt=0).update(stock=F("stock") - 1)
                Event.objects.create(name=f"{Customer.objects.get(id=1).name} bought")
    assert (db.stock(), db.events()) == ([9, 9, 10], ["Ann bought"] * 2)


def test_a_long_import_commits_while_a_request_wants_its_first_image(locks, db, tmp_path):
    def render(pk):
        with locks.mutex(f"image/{pk}", ttl=SHORT_TTL).lock(timeout=4 * WAIT):
            (tmp_path / f"{pk}.png").write_text("image")
            Event.objects.create(name=f"rendered {pk}")

    with transaction.atomic():
        render(0)
        request = in_thread(render, 0)
        # The feed delivers ten rows a second, until the request is served or more than two TTLs have passed.
        rows, end = 1, time.monotonic() + 2.2 * SHORT_TTL
        while wait([request], timeout=0.1).not_done and time.monotonic() < end:
            render(rows)
            rows += 1
    request.result()
    assert len(db.events()) == rows + 1
