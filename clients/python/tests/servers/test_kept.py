"""A lock lasts until the writes under it are committed."""

import asyncio
import gc
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from functools import partial
from threading import Barrier
from typing import Any

import django
import psycopg
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from databases import django_alias, engine, for_sqlalchemy, sql
from django.db import connections
from django.db.transaction import atomic
from orms import in_django
from sqlalchemy import Column, Integer, Table, event, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, registry
from sqlalchemy.pool import NullPool
from support import PATIENCE, claims, eventually, in_loop, run

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks

pytestmark = pytest.mark.versions
on_postgres = pytest.mark.parametrize("database", ["postgres"], indirect=True)
on_sqlite = pytest.mark.parametrize("database", ["sqlite"], indirect=True)


def held(locks: lh.Client) -> list[str]:
    return [queue.name for queue in locks.inspect()]


def ends(locks: lh.Client) -> list[str | None]:
    return [run.end for run in locks.history("job")]


@pytest.fixture
def row(table: str) -> Any:
    class Row:
        pass

    mapper = registry()
    mapper.map_imperatively(Row, Table(table, mapper.metadata, Column("n", Integer, primary_key=True)))
    return Row


@pytest.mark.parametrize("form", ["with", "release", "exclusive"])
def test_no_update_is_lost(begin: Any, database: str, table: str, locks: lh.Client, form: str) -> None:
    def sell(_: int) -> None:
        with begin() as transaction:
            for _ in range(2):
                if form == "with":
                    with locks.mutex("m").lock():
                        transaction.count(table)
                elif form == "release":
                    guard = locks.mutex("m").acquire()
                    transaction.count(table)
                    guard.release()
                    guard.release()
                else:
                    locks.exclusive("m")(transaction.count)(table)
            assert "m" in held(locks)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(sell, range(12)))
    assert (sql(database, f"SELECT n FROM {table}"), held(locks)) == ([24], [])


def test_only_exclusive_locks_with_writes_are_kept(begin: Any, table: str, locks: lh.Client) -> None:
    with suppress(KeyError), begin() as transaction:
        for lock in (
            locks.rwlock("read").read(),
            locks.semaphore("permit", 2).lock(),
            locks.mutex("unrelated", ends_with_block=True).lock(),
            locks.rwlock("write").write(),
            locks.pool("pool", [1]).lock(),
            locks.all(["a", "b"]).lock(),
        ):
            with lock:
                transaction.count(table)
        locks.exclusive("job", record=True, ends_with_block=True)(transaction.count)(table)
        with locks.mutex("only reads").lock():
            transaction.execute(f"SELECT count(*) FROM {table}").fetchall()
        with locks.mutex("undone").lock(), suppress(IndexError), transaction.savepoint():
            transaction.count(table)
            raise IndexError
        with suppress(IndexError), locks.mutex("raises").lock():
            transaction.count(table)
            raise IndexError
        assert held(locks) == ["a", "b", "pool/1", "raises", "write"]
        raise KeyError
    assert held(locks) == []


@on_sqlite
def test_many_locks_are_kept(begin: Any, table: str) -> None:
    locks = lh.connect("memory:")
    with begin() as transaction:
        guards = [locks.mutex(str(n)).acquire() for n in range(300)]
        transaction.count(table)
        for guard in guards:
            guard.release()
        assert len(held(locks)) == 300
    assert held(locks) == []


@on_sqlite
def test_only_the_same_transaction_takes_a_kept_lock(
    begin: Any, table: str, locks: lh.Client, other: lh.Client
) -> None:
    with begin() as transaction, ThreadPoolExecutor(1) as pool:
        with locks.all(["a", "b"]).lock() as first, locks.pool("p", [1]).lock():
            transaction.count(table)
        assert pool.submit(locks.mutex("a").acquire, 0).result() is None
        assert other.mutex("a").acquire(0) is None
        with other.mutex("a").lock() as guard:
            assert guard.token == first[0].token
            assert locks.mutex("a").acquire(0) is None
            with locks.mutex("a", reentrant=True).lock(0):
                pass
        with locks.all(["c", "b", "a"]).lock(0) as guards, locks.pool("p", [1]).lock(0) as member:
            assert ([each.name for each in guards], guards.valid, member.member) == (
                ["c", "b", "a"],
                True,
                "1",
            )
            transaction.count(table)
        with locks.all(["b", "c"]).lock(0) as guards:
            assert [each.name for each in guards] == ["b", "c"]
        assert transaction.hold(locks.mutex("b").lock(0)).token == first[1].token
        assert held(locks) == ["a", "b", "c", "p/1"]
    assert held(locks) == []


@on_sqlite
def test_a_kept_lock_is_busy_during_its_minimum_hold(begin: Any, table: str, locks: lh.Client) -> None:
    with begin() as transaction:
        for lock in locks.mutex("sms", at_least=600), locks.pool("p", [1], at_least=600):
            with lock.lock(0):
                transaction.count(table)
            assert (lock.acquire(0), lock.acquire(500)) == (None, None)
        for _ in range(2):
            with locks.mutex("brief", at_least=0.1).lock(PATIENCE):
                transaction.count(table)


@on_sqlite
def test_a_later_call_of_a_pools_thread_waits(database: str, table: str, locks: lh.Client) -> None:
    def write() -> None:
        with locks.mutex("m").lock():
            session.execute(text(f"DELETE FROM {table}"))

    bind = engine(database, connect_args={"check_same_thread": False})
    with Session(bind) as session, ThreadPoolExecutor(1) as pool:
        pool.submit(write).result()
        assert pool.submit(locks.mutex("m").acquire, 0).result() is None
        session.commit()
        assert held(locks) == []


@on_sqlite
def test_a_reentry_is_kept_with_its_outer_block(begin: Any, table: str, locks: lh.Client) -> None:
    mutex = locks.mutex("m", reentrant=True)
    with begin() as transaction:
        with mutex.lock(), mutex.lock():
            transaction.count(table)
        assert held(locks) == ["m"]
    with mutex.lock():
        with begin() as transaction, mutex.lock():
            transaction.count(table)
        assert held(locks) == ["m"]
    assert held(locks) == []


@pytest.mark.parametrize("is_in_block", [False, True])
def test_a_lost_lock_commits_nothing(
    begin: Any, database: str, table: str, isolated_locks: IsolatedLocks, is_in_block: bool
) -> None:
    with pytest.raises(lh.Lost) as loss, begin() as transaction:  # noqa: PT012
        with pytest.raises(lh.Lost) if is_in_block else nullcontext(), isolated_locks.mutex("m").lock():
            transaction.count(table)
            if is_in_block:
                isolated_locks.lost("m")
        isolated_locks.lost("m")
    assert (loss.value.progress, sql(database, f"SELECT n FROM {table}")) == ("rolled-back", [0])


def test_a_job_succeeds_with_the_commit(
    begin: Any, database: str, table: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    @locks.exclusive("job", once_for="{key}", on_busy="raise")
    def job(key: str) -> bool:
        transaction.count(table)
        return True

    with suppress(KeyError), begin() as transaction:
        assert job("a")
        raise KeyError
    with begin() as transaction:
        transaction.count(table)
        with suppress(KeyError), transaction.savepoint():
            assert job("a")
            raise KeyError
        assert ends(locks) == ["failed", "failed"]
        assert (job("a"), job("a")) == (True, None)
        with pytest.raises(RuntimeError, match="for each run, put the key into the job's name"):
            job("b")
        assert ends(locks)[-1] is None
    with begin() as transaction:
        assert (job("b"), job("a")) == (True, None)
    assert ends(locks) == ["failed", "failed", "succeeded", "succeeded"]
    assert sql(database, f"SELECT n FROM {table}") == [3]
    assert "its work is not done" not in caplog.text


@on_sqlite
def test_a_rollback_that_fails_a_returned_job_is_logged(
    begin: Any, table: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    job = locks.exclusive("job", record=True)(lambda: transaction.count(table))
    with begin() as transaction:
        job()
    assert "rolled back" not in caplog.text
    with suppress(KeyError), begin() as transaction:
        job()
        raise KeyError
    eventually(lambda: "the job `job` returned, but its transaction was rolled back" in caplog.text)


@on_sqlite
def test_a_job_that_has_raised_stays_failed(begin: Any, table: str, locks: lh.Client) -> None:
    job = locks.exclusive("job", once_per=3600)(lambda: transaction.count(table) or 1 / 0)
    with begin() as transaction:
        with pytest.raises(ZeroDivisionError):
            job()
        with pytest.raises(RuntimeError, match="has failed after it wrote in this transaction"):
            job()
    assert ends(locks) == ["failed"]


@on_postgres
@pytest.mark.parametrize("then", ["SELECT missing", "INSERT INTO {} VALUES (1)"])
def test_a_job_fails_with_its_commit(
    begin: Any, database: str, table: str, locks: lh.Client, then: str
) -> None:
    sql(database, f"ALTER TABLE {table} ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    with suppress(Exception), begin() as transaction:
        locks.exclusive("job", record=True)(transaction.count)(table)
        with suppress(Exception):
            transaction.execute(then.format(table))
    assert (ends(locks), held(locks)) == (["failed"], [])


@on_postgres
def test_locks_in_opposite_orders_do_not_deadlock(
    begin: Any, database: str, table: str, locks: lh.Client
) -> None:
    def work(names: str) -> lh.Lost | None:
        try:
            with begin() as transaction:
                for name in names:
                    with locks.mutex(name, ttl=2).lock():
                        transaction.execute(f"INSERT INTO {table} VALUES (1)")
                    if name == names[0]:
                        barrier.wait(PATIENCE)
        except lh.Lost as loss:
            return loss
        return None

    barrier = Barrier(2)
    with ThreadPoolExecutor() as pool:
        losses = list(filter(None, pool.map(work, ["ab", "ba"])))
    assert losses
    for loss in losses:
        assert all(remedy in str(loss) for remedy in ("commit sooner", "until_commit", "ends_with_block"))
        assert loss.progress == "rolled-back"
    assert sql(database, f"SELECT sum(n) FROM {table}") == [4 - 2 * len(losses)]


@on_sqlite
def test_only_a_waiter_ends_a_kept_lock(begin: Any, table: str, locks: lh.Client) -> None:
    def wait(name: str) -> None:
        with locks.mutex(name).lock():
            pass

    with ThreadPoolExecutor() as pool, pytest.raises(lh.Lost, match="`awaited`"), begin() as transaction:  # noqa: PT012
        transaction.hold(locks.mutex("explicit", ttl=2).lock())
        with locks.mutex("alone", ttl=2).lock(), locks.mutex("awaited", ttl=3).lock():
            transaction.count(table)
        pool.submit(wait, "explicit")
        pool.submit(wait, "awaited").result()
        eventually(lambda: held(locks) == ["explicit"])
        assert len(claims(locks)) == 2


@on_postgres
def test_a_lock_is_given_up_if_waiters_cannot_be_listed(begin: Any, table: str, server: Any) -> None:
    with lh.connect(server("postgres+advisory")) as locks:
        with pytest.raises(lh.Lost, match="given up"), begin() as transaction:  # noqa: PT012
            with locks.mutex(table, ttl=2).lock():
                transaction.count(table)
            eventually(lambda: not locks.mutex(table).locked())


@on_postgres
def test_work_under_a_reservation_is_kept(begin: Any, table: str, locks: lh.Client, other: lh.Client) -> None:
    def work() -> None:
        with other.mutex("m").work_under(token):
            pass

    mutex = locks.mutex("m", ttl=3)
    token = mutex.reserve(600, owner_id="a")
    with begin() as transaction:
        for block in mutex.work_under(token), mutex.work_under(owner_id="a"):
            with block:
                transaction.count(table)
            assert mutex.reservations()[0].state == "in-use"
        with pytest.raises(lh.Lost), mutex.work_under(owner_id="b"):
            pass
    assert mutex.reservations()[0].state == "idle"
    with ThreadPoolExecutor() as pool, pytest.raises(lh.Lost, match="given up"), begin() as transaction:  # noqa: PT012
        with mutex.work_under(token):
            transaction.count(table)
        pool.submit(work).result()
    assert mutex.end_reservation(token)


@on_sqlite
@pytest.mark.parametrize("change", ["add", "set", "delete"])
@pytest.mark.parametrize("end", ["commit", "flush and commit", "rollback", "close", "savepoint", "discard"])
def test_pending_changes_count(database: str, row: Any, locks: lh.Client, change: str, end: str) -> None:
    session = Session(engine(database))
    loaded = session.get(row, 0)
    savepoint = session.begin_nested() if end == "savepoint" else None
    work = {"add": partial(session.add, row(n=1)), "set": partial(setattr, loaded, "n", 1)}
    locks.exclusive("job", record=True)(work.get(change, partial(session.delete, loaded)))()
    if end == "flush and commit":
        session.flush()
    assert (ends(locks), held(locks)) == ([None], ["job"])
    if savepoint:
        savepoint.rollback()
    elif end == "discard":
        del session, work, loaded
        eventually(lambda: gc.collect() < 0 or not held(locks))
    else:
        getattr(session, end.split()[-1])()
    assert (ends(locks), held(locks)) == (["succeeded" if "commit" in end else "failed"], [])
    if savepoint:
        session.close()


@on_sqlite
@pytest.mark.parametrize("flushes", [False, True])
def test_an_idle_process_frees_the_lock_of_an_abandoned_session(
    database: str, row: Any, locks: lh.Client, flushes: bool
) -> None:
    @locks.exclusive("job", once_for="{n}")
    def job(n: int, fails: bool) -> None:
        session = Session(bind)
        session.add(row(n=n))
        if flushes:
            session.flush()
        if fails:
            raise KeyError
        session.commit()

    bind, thresholds = engine(database, connect_args={"check_same_thread": False}), gc.get_threshold()
    gc.set_threshold(0)
    try:
        with suppress(KeyError):
            job(1, fails=True)
        job(1, fails=False)
        with suppress(KeyError):
            job(2, fails=True)
        eventually(lambda: not held(locks))
    finally:
        gc.set_threshold(*thresholds)
    assert ends(locks) == ["failed", "succeeded", "failed"]


@on_postgres
def test_a_job_that_has_flushed_runs_again_after_its_savepoint(
    database: str, row: Any, locks: lh.Client
) -> None:
    job = locks.exclusive("job", once_for="a")(lambda: session.add(row(n=1)) or session.flush())
    with Session(engine(database)) as session, session.begin():
        with suppress(KeyError), session.begin_nested():
            job()
            raise KeyError
        job()
    assert ends(locks) == ["failed", "succeeded"]


@on_sqlite
def test_a_context_does_not_grow_with_the_flushes_of_an_import(database: str, row: Any) -> None:
    locks = lh.connect("memory:")
    with Session(engine(database)) as session, session.begin():
        for item in range(1, 50):
            with locks.mutex(str(item)).lock():
                session.query(row).count()
                session.add(row(n=item))
        assert (len(held(locks)), len(lh._transactions.progress.works.get()) < 5) == (49, True)


@on_sqlite
def test_a_lock_in_a_listener_of_the_flush_is_kept(database: str, row: Any, locks: lh.Client) -> None:
    @event.listens_for(row, "before_insert")
    def number(_mapper: object, connection: Any, target: Any) -> None:
        with locks.mutex("m").lock(0):
            target.n = max(connection.scalars(select(row.n))) + 1

    with Session(engine(database)) as session:
        session.add(row())
        session.flush()
        with session.begin_nested():
            pass
        assert held(locks) == ["m"]
        session.commit()
        assert held(locks) == []


@on_sqlite
def test_a_sessions_own_listener_makes_the_first_change(database: str, row: Any, locks: lh.Client) -> None:
    with Session(engine(database)) as session, locks.mutex("m").lock():
        event.listen(session, "before_commit", lambda _: session.add(row(n=1)))
        session.commit()
        assert session.get(row, 1)


@on_sqlite
def test_a_commit_inside_the_block_keeps_nothing(database: str, row: Any, locks: lh.Client) -> None:
    with Session(engine(database)) as session:
        with locks.mutex("m").lock():
            session.add(added := row(n=1))
            session.commit()
            assert added.n == 1
        assert held(locks) == []


@on_sqlite
def test_a_joined_session_keeps_until_the_connection_commits(
    database: str, row: Any, locks: lh.Client
) -> None:
    with engine(database).begin() as connection:
        with Session(connection) as session, session.begin(), locks.mutex("m").lock():
            session.add(row(n=1))
        assert held(locks) == ["m"]
    assert held(locks) == []


@pytest.fixture(params=["connection", "session"])
def wrapped(request: pytest.FixtureRequest, database: str, table: str) -> Iterator[Session]:
    """A session in a transaction that is rolled back after the test."""
    with engine(database).connect() as connection:
        session = Session(connection if request.param == "connection" else engine(database))
        transaction = (connection if request.param == "connection" else session).begin()
        yield session
        transaction.rollback()
        session.close()


@on_postgres
def test_the_transaction_around_a_test_keeps_no_lock(wrapped: Session, row: Any, locks: lh.Client) -> None:
    job = locks.exclusive("job", once_for="{n}")(lambda n: wrapped.add(row(n=n)))
    job(1)
    job(2)
    with locks.mutex("m").lock():
        wrapped.flush()
    assert (ends(locks), held(locks)) == (["succeeded"] * 2, [])


def test_nor_does_the_transaction_of_unittests_set_up(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    code = """
        class Case(unittest.TestCase):
            def setUp(self):
                self.db = sqlalchemy.create_engine("sqlite://").connect()
                self.db.exec_driver_sql("CREATE TABLE t (n int)").close()
                self.db.commit() if self.db.in_transaction() else None
                self.addCleanup(self.db.begin().rollback)
            def runTest(self):
                with locks.mutex("m").lock():
                    self.db.exec_driver_sql("INSERT INTO t VALUES (1)")
                print(locks.mutex("m").locked())
        Case().run()
    """
    assert run(url, code, before="import sqlalchemy, unittest") == "False"


@on_postgres
@pytest.mark.parametrize("driver", ["psycopg", pytest.param("asyncpg", marks=pytest.mark.long)])
@in_loop
async def test_async_sessions(database: str, table: str, row: Any, locks: lh.Client, driver: str) -> None:
    bind = create_async_engine(for_sqlalchemy(database, f"postgresql+{driver}"), poolclass=NullPool)

    async def sell(is_cancelled: bool) -> None:
        async with AsyncSession(bind) as session, session.begin():
            for _ in range(2):
                async with locks.aio.mutex("m").lock():
                    (await session.scalar(select(row))).n += 1
            if is_cancelled:
                asyncio.current_task().cancel()
                await asyncio.Event().wait()

    results = await asyncio.gather(*map(sell, [False, True] * 5), return_exceptions=True)
    assert results[::2] == [None] * 5
    assert (sql(database, f"SELECT n FROM {table}"), held(locks)) == ([10], [])

    @locks.aio.exclusive("job", record=True)
    async def job() -> None:
        await session.execute(text(f"DELETE FROM {table}"))

    async with AsyncSession(bind) as session, session.begin():
        await job()
        with suppress(Exception):
            await session.execute(text("SELECT missing"))
    assert ends(locks) == ["failed"]


@on_postgres
def test_an_async_block_inside_djangos_transaction(database: str, table: str, locks: lh.Client) -> None:
    async def view() -> None:
        for _ in range(2):
            async with locks.aio.mutex("m").lock(0):
                await sync_to_async(transaction.count)(table)

    with in_django(django_alias(database)) as transaction:
        async_to_sync(view)()
        assert held(locks) == ["m"]
    assert held(locks) == []


@on_postgres
@pytest.mark.skipif(django.VERSION < (4, 2), reason="it uses psycopg 3")
def test_other_routes_through_django(database: str, table: str, locks: lh.Client) -> None:
    sql(database, f"CREATE FUNCTION f{table}() RETURNS void LANGUAGE sql AS 'DELETE FROM {table}'")
    with closing(connections[alias := django_alias(database)]) as connection, connection.cursor() as cursor:
        with atomic(alias):
            with locks.mutex("copy").lock(), cursor.copy(f"COPY {table} FROM STDIN") as rows:
                rows.write_row([1])
            with locks.mutex("call").lock():
                cursor.callproc(f"f{table}")
            assert held(locks) == ["call", "copy"]
        connection.set_autocommit(False)
        with locks.mutex("manual").lock():
            cursor.execute(psycopg.sql.SQL(f"DELETE FROM {table}"))
        assert held(locks) == ["manual"]
        connection.commit()
        assert held(locks) == []


@on_postgres
@in_loop
async def test_a_psycopg_fence_keeps_further_locks(database: str, table: str, locks: lh.Client) -> None:
    sql(database, lh.fence.schema("postgresql"))
    job = locks.exclusive("job", record=True)(lambda: connection.execute(f"DELETE FROM {table}").close())
    with psycopg.connect(database) as connection:
        with locks.mutex(table).lock() as guard, lh.fence.psycopg(guard, connection):
            with connection.transaction(force_rollback=True):
                job()
            job()
            assert ends(locks) == ["failed", None]
    assert (ends(locks), held(locks)) == (["failed", "succeeded"], [])
    async with await psycopg.AsyncConnection.connect(database) as other:
        async with locks.aio.mutex(table).lock() as guard, lh.fence.psycopg(guard, other):
            async with locks.aio.mutex("inner").lock():
                await other.execute(f"DELETE FROM {table}")
            assert held(locks) == ["inner", table]
    assert held(locks) == []
