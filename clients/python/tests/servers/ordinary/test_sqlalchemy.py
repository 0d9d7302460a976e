"""Programs after SQLAlchemy's guides to sessions and loading, also as Flask and Celery use them."""

from contextlib import suppress

import pytest
from databases import engine as engine_of
from sqlalchemy import event, func, insert, select, text, update
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.orm import Session, contains_eager, scoped_session, selectinload, sessionmaker
from sqlalchemy.orm.exc import StaleDataError

from .shop import WAIT, Customer, Declined, Event, Order, Page, Product, Tag, at_once, in_thread, on


@on("postgres", "mysql", "sqlite")
def test_requests_with_a_scoped_session_refresh_a_token_once(locks, engine, db):
    session = scoped_session(sessionmaker(engine))

    def request():
        try:
            if not session.scalar(select(Event)):
                session.rollback()
                with locks.mutex("token").lock(timeout=WAIT):
                    if not session.scalar(select(Event)):
                        session.add(Event(name="token"))
                        session.commit()
            return session.scalars(select(Event.name)).one()
        finally:
            session.remove()

    assert at_once(4, request) == ["token"] * 4
    assert db.events() == ["token"]


def test_a_worker_with_a_long_lived_session_reloads_its_row_for_each_task(locks, engine, db):
    with Session(engine, expire_on_commit=False) as session:
        for _ in range(3):
            with locks.mutex("stock/1").lock(timeout=WAIT):
                product = session.get_one(Product, 1, populate_existing=True)
                product.stock -= 1
                session.commit()
            db.commit("UPDATE product SET stock = stock + 10 WHERE id = 1")
    assert db.stock() == [37, 10, 10]


def test_a_payment_refreshes_the_customer_once_it_has_the_lock(locks, engine, db):
    with Session(engine) as session:
        customer = session.get_one(Customer, 1)
        db.commit("UPDATE customer SET balance = 50")
        with locks.mutex(f"customer/{customer.id}").lock(timeout=WAIT):
            session.refresh(customer)
            customer.balance -= 20
            session.commit()
    assert db.column("SELECT balance FROM customer WHERE id = 1") == [30]


@on("postgres", "mysql")
def test_the_last_page_view_wins_although_a_cache_fill_flushes_it(locks, engine, db):
    with Session(engine) as session, session.begin():
        session.get_one(Customer, 1).last_page = "cart"
        db.commit("UPDATE customer SET last_page = 'search'")
        with locks.mutex("cache/products").lock(timeout=WAIT):
            cached = session.scalars(select(Product.name).order_by(Product.id)).all()
    assert cached == ["tea", "jam", "oil"]
    assert db.column("SELECT last_page FROM customer WHERE id = 1") == ["cart"]


def test_an_order_moves_to_another_customer_while_its_status_changes(locks, engine, db):
    with Session(engine) as session, session.begin():
        order, bob = session.get_one(Order, 2), session.get_one(Customer, 2)
        db.commit("UPDATE orders SET status = 'paid'")
        with locks.mutex("crm-api").lock(timeout=WAIT):
            order.customer = bob
    assert db.column("SELECT id FROM orders WHERE customer_id = 2 AND status = 'paid' ORDER BY id") == [2, 3]


def test_a_form_keeps_its_unsaved_edits_while_it_validates_them(locks, engine, db):
    with Session(engine, autoflush=False) as session:
        customer = session.get_one(Customer, 1)
        customer.name = "Anne"
        customer.orders.append(Order(id=4, status="open", total=5))
        with locks.mutex("address-api").lock(timeout=WAIT):
            assert session.scalars(select(Customer).filter_by(id=1)).one().name == "Anne"
            assert len(session.get_one(Customer, 1).orders) == 3
        session.commit()
    assert db.column(
        "SELECT name FROM customer JOIN orders ON customer.id = customer_id WHERE total = 5"
    ) == ["Anne"]


def test_an_editor_detects_a_conflict_with_a_version_column(locks, engine, db):
    with Session(engine) as session:
        page = session.get_one(Page, 1)
        db.commit("UPDATE page SET body = 'theirs', version = 2")
        with locks.mutex("spell-checker").lock(timeout=WAIT):
            session.scalars(select(Page)).one().body = f"{page.body}, checked"
        with pytest.raises(StaleDataError):
            session.commit()
    assert db.column("SELECT body FROM page") == ["theirs"]


def test_a_template_uses_eagerly_loaded_orders_after_the_session_has_closed(locks, engine):
    with Session(engine) as session:
        customer = session.scalars(
            select(Customer).filter_by(id=1).options(selectinload(Customer.orders))
        ).one()
        with locks.mutex("cache/names").lock(timeout=WAIT):
            names = [each.name for each in session.scalars(select(Customer).order_by(Customer.id))]
    assert names == ["Ann", "Bob"]
    assert [order.total for order in customer.orders] == [30, 20]


def test_a_reminder_lists_only_the_orders_that_its_query_has_filtered(locks, engine):
    unpaid = select(Customer).join(Customer.orders).where(Order.status == "open", Customer.id == 1)
    with Session(engine) as session:
        customer = session.scalars(unpaid.options(contains_eager(Customer.orders))).unique().one()
        with locks.mutex("smtp").lock(timeout=WAIT):
            mail = session.get_one(Customer, 1).name, [order.id for order in customer.orders]
    assert mail == ("Ann", [2])


@on("postgres", "mysql", "sqlite")
def test_an_invoice_file_loads_its_lines_lazily(locks, engine, db, tmp_path):
    with Session(engine) as session, session.begin():
        customer = session.get_one(Customer, 1)
        with locks.mutex("invoice-file").lock(timeout=WAIT):
            (tmp_path / "invoice").write_text(str(sum(order.total for order in customer.orders)))
        customer.last_page = "invoice"
    assert (tmp_path / "invoice").read_text() == "50"
    assert db.column("SELECT last_page FROM customer WHERE id = 1") == ["invoice"]


@on("postgres", "mysql")
def test_an_export_streams_rows_and_locks_a_file_for_each(locks, engine, tmp_path):
    with Session(engine) as session:
        for order in session.scalars(select(Order).order_by(Order.id).execution_options(yield_per=1)):
            with locks.mutex(f"file/{order.customer_id}").lock(timeout=WAIT):
                with (tmp_path / f"{order.customer_id}.txt").open("a") as file:
                    print(order.total, file=file)
    assert [(tmp_path / f"{pk}.txt").read_text().split() for pk in (1, 2)] == [["30", "20"], ["10"]]


def test_get_or_create_falls_back_to_a_query_after_its_savepoint_fails(locks, engine, db):
    def tag(session, name):
        with locks.mutex("taxonomy-api").lock(timeout=WAIT):
            with suppress(IntegrityError), session.begin_nested():
                session.add(Tag(name=name))
            return session.scalars(select(Tag).filter_by(name=name)).one()

    db.commit("INSERT INTO tag (name) VALUES ('red')")
    with Session(engine) as session, session.begin():
        assert len({tag(session, name) for name in ["red", "blue", "red", "blue"]}) == 2
    assert db.column("SELECT name FROM tag ORDER BY id") == ["red", "blue"]


def test_a_task_retries_after_a_serialization_failure(locks, engine, db):
    rivals = ["UPDATE product SET stock = 5 WHERE id = 1"]
    with Session(engine.execution_options(isolation_level="SERIALIZABLE")) as session:
        for _ in range(2):
            with suppress(OperationalError), session.begin():
                with locks.mutex("warehouse-api").lock(timeout=WAIT):
                    session.add(Event(name="reserved"))
                    product = session.get_one(Product, 1)
                if rivals:
                    db.commit(rivals.pop())
                product.stock -= 1
    assert (db.stock(), db.events()) == ([4, 10, 10], ["reserved"])


def test_a_redelivered_task_runs_again_only_after_a_failure(locks, engine, db):
    answers = ["declined", "accepted", "accepted"]

    @locks.exclusive("charge", once_for="{pk}", timeout=WAIT, on_busy="raise")
    def charge(pk):
        with Session(engine) as session, session.begin():
            order = session.get_one(Order, pk)
            order.customer.balance -= order.total
            session.flush()
            if answers.pop(0) == "declined":
                raise Declined

    for _ in range(3):
        with suppress(Declined):
            in_thread(charge, 2).result()
    assert db.column("SELECT balance FROM customer WHERE id = 1") == [80]


@pytest.mark.parametrize("autoflush", [False, True], ids=["pending", "autoflush"])
def test_a_welcome_mail_is_sent_once_although_the_callers_edit_is_discarded(locks, engine, autoflush):
    mails = []

    @locks.exclusive("welcome", once_for="{pk}", timeout=WAIT)
    def welcome(session, pk):
        mails.append(session.scalar(select(Customer.name).filter_by(id=pk)))

    for _ in range(2):
        with Session(engine, autoflush=autoflush) as session:
            session.get_one(Customer, 1).last_page = "preview"
            welcome(session, 1)
    assert mails == ["Ann"]


def test_a_report_is_mailed_once_from_a_session_that_never_commits(locks, engine):
    mails = []

    @locks.exclusive("report", once_for="{day}", timeout=WAIT)
    def report(session, day):
        mails.append((session.scalar(select(func.revenue())), session.scalar(select(func.now())) is not None))

    for _ in range(3):
        with Session(engine) as session:
            report(session, "monday")
    assert mails == [(60, True)]


def test_an_export_through_the_drivers_cursor_is_uploaded_once(locks, engine):
    uploads = []

    @locks.exclusive("export", once_for="{day}", timeout=WAIT)
    def export(session, day):
        with session.connection().connection.cursor() as cursor:
            uploads.append(cursor.execute("SELECT name FROM customer ORDER BY id").fetchall())

    with Session(engine) as session:
        export(session, "monday")
        export(session, "tuesday")
    with Session(engine) as session:
        export(session, "monday")
    assert uploads == [[("Ann",), ("Bob",)]] * 2


def test_an_after_commit_listener_clears_a_cache_under_its_lock(locks, engine, db):
    cache = {"stock": 10}

    def invalidate(session):
        with locks.mutex("cache").lock(timeout=WAIT):
            cache.clear()

    with Session(engine) as session:
        event.listen(session, "after_commit", invalidate)
        with locks.mutex("cache").lock(timeout=WAIT):
            session.add(Event(name=f"cached {cache['stock']}"))
        session.commit()
    assert (cache, db.events()) == ({}, ["cached 10"])


def test_one_session_writes_to_two_databases(locks, engine, db, archive):
    with Session(binds={Order: engine, Event: engine_of(archive.url)}) as session, session.begin():
        for order in session.scalars(select(Order).filter_by(status="open").order_by(Order.id)).all():
            with locks.mutex("carrier-api").lock(timeout=WAIT):
                order.status = "shipped"
                session.add(Event(name=f"shipped {order.id}"))
    assert db.column("SELECT status FROM orders ORDER BY id") == ["paid", "shipped", "shipped"]
    assert archive.events() == ["shipped 2", "shipped 3"]


@on("postgres", "mysql", "sqlite")
def test_an_import_commits_each_batch_as_it_goes(locks, engine, db):
    with engine.connect() as connection:
        for batch in ["ab", "cd", "e"]:
            with locks.pool("scraper", range(2)).lock(timeout=WAIT):
                connection.execute(insert(Event), [{"name": name} for name in batch])
            connection.commit()
    assert db.events() == list("abcde")


@on("mysql")
def test_a_request_reads_its_user_and_then_logs_a_call_to_a_service(locks, engine, db):
    with Session(engine) as session, session.begin():
        user = session.get_one(Customer, 1)
        with locks.mutex("supplier-api").lock(timeout=WAIT):
            session.add(Event(name=f"{user.name} asked for {session.get_one(Product, 1).name}"))
    assert db.events() == ["Ann asked for tea"]


@on("mysql")
def test_a_checkout_that_has_written_sells_with_an_atomic_update(locks, engine, db):
    with Session(engine) as session, session.begin():
        session.execute(insert(Event).values(name=session.get_one(Customer, 1).name))
        db.commit("UPDATE product SET stock = 5 WHERE id = 1")
        with locks.mutex("warehouse-api").lock(timeout=WAIT):
            session.execute(update(Product).filter_by(id=1).values(stock=Product.stock - 1))
    assert (db.stock(), db.events()) == ([4, 10, 10], ["Ann"])


@on("mysql")
def test_a_checkout_that_has_written_sells_after_a_locking_read(locks, engine, db):
    with Session(engine) as session, session.begin():
        session.execute(insert(Event).values(name=session.get_one(Customer, 1).name))
        db.commit("UPDATE product SET stock = 5 WHERE id = 1")
        with locks.mutex("warehouse-api").lock(timeout=WAIT):
            session.get_one(Product, 1, with_for_update=True).stock -= 1
            session.add(Event(name="sold"))
    assert (db.stock(), db.events()) == ([4, 10, 10], ["Ann", "sold"])


@on("mysql")
def test_a_checkout_under_read_committed_reads_and_writes_on_both_sides_of_the_lock(locks, engine, db):
    with Session(engine.execution_options(isolation_level="READ COMMITTED")) as session, session.begin():
        session.execute(insert(Event).values(name=session.get_one(Customer, 1).name))
        with locks.mutex("supplier-api").lock(timeout=WAIT):
            session.add(Event(name=session.get_one(Product, 1).name))
    assert db.events() == ["Ann", "tea"]


@on("postgres", "mysql")
def test_a_report_keeps_its_snapshot_across_a_lock_on_its_file(locks, engine, db, tmp_path):
    with engine.connect().execution_options(isolation_level="REPEATABLE READ") as connection:
        total = connection.scalar(select(func.sum(Order.total)))
        db.commit("INSERT INTO orders VALUES (4, 1, 'open', 5)")
        with locks.mutex("report-file").lock(timeout=WAIT):
            (tmp_path / "total").write_text(str(total))
        lines = connection.scalars(select(Order.total)).all()
    assert sum(lines) == int((tmp_path / "total").read_text()) == 60


@on("mysql")
def test_a_backup_dumps_each_table_from_one_consistent_snapshot(locks, engine, db):
    dump = {}
    with engine.connect() as connection:
        connection.execute(text("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY"))
        for table in [Customer, Order]:
            with locks.mutex("backup-disk").lock(timeout=WAIT):
                dump[table] = len(connection.execute(select(table)).all())
            db.commit("DELETE FROM orders")
    assert dump == {Customer: 2, Order: 3}
