"""What keeping costs: correct programs that need `ends_with_block`, and what happens to them without it."""

import asyncio
from contextlib import nullcontext, suppress

import pytest
from django.db import transaction
from sqlalchemy import func, insert, select
from sqlalchemy.orm import Session
from support import in_loop

import leasehold_locks as lh

from . import django_shop
from .shop import SHORT_TTL, WAIT, Customer, Declined, Event, Order, Product, async_sessions, in_thread, on


@pytest.fixture
def by_default_raises(ends_with_block):
    return lambda error, match=None: nullcontext() if ends_with_block else pytest.raises(error, match=match)


@pytest.mark.usefixtures("django_databases")
def test_a_transaction_waits_for_a_worker_that_needs_its_lock(locks, db, ends_with_block, by_default_raises):
    def call_crm(name):
        with locks.mutex("crm-api", ttl=SHORT_TTL).lock(timeout=4 * WAIT):
            django_shop.Event.objects.create(name=name)

    with by_default_raises(lh.Lost), transaction.atomic():
        call_crm("request")
        in_thread(call_crm, "worker").result()
    assert db.events() == (["request", "worker"] if ends_with_block else ["worker"])


@pytest.mark.usefixtures("django_databases")
def test_one_transaction_logs_a_jobs_mail_for_two_keys(locks, db, ends_with_block, by_default_raises):
    @locks.exclusive("reminder", once_for="{name}", timeout=WAIT)
    def remind(name):
        django_shop.Event.objects.create(name=name)

    with by_default_raises(RuntimeError), transaction.atomic():
        remind("Ann")
        remind("Bob")
    assert db.events() == (["Ann", "Bob"] if ends_with_block else [])


@pytest.mark.usefixtures("django_databases")
def test_a_job_logs_its_mail_in_a_transaction_that_rolls_back(locks, ends_with_block):
    mails = []

    @locks.exclusive("reminder", once_for="{name}", timeout=WAIT)
    def remind(name):
        mails.append(name)
        django_shop.Event.objects.create(name=name)

    for _ in range(2):
        with suppress(Declined), transaction.atomic():
            remind("Ann")
            raise Declined
    assert mails == (["Ann"] if ends_with_block else ["Ann", "Ann"])


@on("mysql")
def test_a_checkout_that_has_written_logs_a_name_from_its_snapshot(
    locks, engine, db, ends_with_block, by_default_raises
):
    refused = by_default_raises(Exception, match="(?s)(?=.*READ COMMITTED)(?=.*ends_with_block)")
    with refused, Session(engine) as session, session.begin():
        session.execute(insert(Event).values(name=session.get_one(Customer, 1).name))
        with locks.mutex("supplier-api").lock(timeout=WAIT):
            session.execute(insert(Event).values(name=session.get_one(Product, 1).name))
    assert db.events() == (["Ann", "tea"] if ends_with_block else [])


@on("mysql")
def test_a_report_reads_its_total_before_the_lock_and_its_lines_under_it(locks, engine, db, ends_with_block):
    with Session(engine) as session:
        total = session.scalar(select(func.sum(Order.total)))
        db.commit("INSERT INTO orders VALUES (4, 1, 'open', 5)")
        with locks.mutex("report-file").lock(timeout=WAIT):
            lines = session.scalars(select(Order.total)).all()
    # By default the snapshot is renewed, so the lines do not add up to the total.
    assert (total, sum(lines)) == (60, 60 if ends_with_block else 65)


@in_loop
async def test_each_step_of_a_transaction_runs_in_a_task_of_its_own(
    locks, db, ends_with_block, by_default_raises
):
    async def geocode(session, city):
        async with locks.aio.mutex("geocoder").lock(timeout=0):
            session.add(Event(name=city))
            await session.flush()

    with by_default_raises(lh.Busy):
        async with async_sessions(db) as sessions, sessions.begin() as session:
            for city in ["Oslo", "Rome"]:
                await asyncio.create_task(geocode(session, city))
    assert db.events() == (["Oslo", "Rome"] if ends_with_block else [])
