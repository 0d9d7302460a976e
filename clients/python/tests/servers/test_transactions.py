"""Locks inside the transactions of Django and SQLAlchemy."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from threading import get_ident
from typing import Any, NamedTuple

import psycopg
import pytest
from databases import django_alias, engine, for_sqlalchemy, sql
from django.db import connections
from django.db.transaction import atomic
from sqlalchemy import Column, Integer, Table, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, registry

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks


class Transaction(NamedTuple):
    execute: Callable[[str], Any]
    hold: Callable[[Any], lh.Guard]
    savepoint: Callable[[], Any]

    def count(self, table: str) -> None:
        [value] = self.execute(f"SELECT n FROM {table}").fetchone()
        self.execute(f"UPDATE {table} SET n = {value + 1}")


@contextmanager
def in_django(alias: str) -> Iterator[Transaction]:
    def execute(statement: str) -> Any:
        cursor.execute(statement)
        return cursor

    with closing(connections[alias]), atomic(alias), connections[alias].cursor() as cursor:
        yield Transaction(execute, partial(lh.until_commit.django, using=alias), partial(atomic, alias))


@contextmanager
def in_sqlalchemy(bind: Any) -> Iterator[Transaction]:
    with Session(bind) as session:
        hold = partial(lh.until_commit.sqlalchemy, session=session)
        yield Transaction(lambda statement: session.execute(text(statement)), hold, session.begin_nested)
        session.commit()


@pytest.fixture
def table(database: str, name: str) -> str:
    sql(database, f"CREATE TABLE {name} (n INTEGER)", f"INSERT INTO {name} VALUES (0)")
    return name


@pytest.fixture(params=["django", "sqlalchemy"])
def begin(request: pytest.FixtureRequest, database: str) -> Any:
    if request.param == "django":
        return partial(in_django, django_alias(database))
    return partial(in_sqlalchemy, engine(database))


def test_no_update_is_lost(begin: Any, database: str, table: str, locks: lh.Client) -> None:
    def sell(_: int) -> None:
        with begin() as transaction:
            for _ in range(2):
                transaction.hold(locks.mutex("m").lock())
                transaction.count(table)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(sell, range(20)))
    assert (sql(database, f"SELECT n FROM {table}"), locks.inspect()) == ([40], [])


def test_the_lock_outlasts_savepoints_and_ends_with_a_rollback(begin: Any, locks: lh.Client) -> None:
    with suppress(KeyError), begin() as transaction:
        with transaction.savepoint():
            first = transaction.hold(locks.mutex("a").lock())
        with suppress(IndexError), transaction.savepoint():
            second = transaction.hold(locks.semaphore("b", 2).lock())
            raise IndexError
        assert (first.valid, second.valid) == (True, True)
        raise KeyError
    assert locks.inspect() == []


def test_a_lost_lock_commits_nothing(
    begin: Any, database: str, table: str, isolated_locks: IsolatedLocks
) -> None:
    def sell() -> None:
        with begin() as transaction:
            transaction.hold(isolated_locks.mutex("m").lock(0))
            transaction.count(table)

    with isolated_locks.lost("m"), pytest.raises(lh.Lost):
        sell()
    with isolated_locks.busy("m"), pytest.raises(lh.Busy):
        sell()
    sell()
    assert sql(database, f"SELECT n FROM {table}") == [1]


def test_only_a_release_before_the_commit_is_reported(
    begin: Any, table: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    mutex = locks.mutex("m", reentrant=True)
    with mutex.lock(), begin() as transaction, mutex.lock(), locks.semaphore("s", 2).lock():
        transaction.count(table)
    with begin() as transaction:
        transaction.hold(mutex.lock())
        transaction.count(table)
    assert "until_commit" not in caplog.text
    for _ in range(2):
        with begin() as transaction:
            with mutex.lock():
                transaction.count(table)
            locks.exclusive("n")(transaction.count)(table)
            locks.exclusive("unrelated")(lambda: None)()
    assert caplog.text.count("was released before its transaction committed") == 2
    assert f"`m` ({__file__}:" in caplog.text


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_async_sessions(
    database: str, table: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    bind, mutex = create_async_engine(for_sqlalchemy(database)), locks.aio.mutex("m")

    async def count(session: AsyncSession) -> None:
        value = await session.scalar(text(f"SELECT n FROM {table}"))
        await session.execute(text(f"UPDATE {table} SET n = {value + 1}"))

    async def sell(cancelled: bool) -> None:
        async with AsyncSession(bind) as session, session.begin():
            await lh.until_commit.sqlalchemy(mutex.lock(), session)
            await count(session)
            if cancelled:
                asyncio.current_task().cancel()
                await asyncio.Event().wait()

    async def main() -> None:
        await asyncio.gather(*map(sell, [False, True] * 10), return_exceptions=True)
        async with bind.begin() as connection:
            async with AsyncSession(connection, join_transaction_mode="create_savepoint") as session:
                await lh.until_commit.sqlalchemy(mutex.lock(), session)
                await count(session)
                await session.commit()
            assert await mutex.locked()
        assert "until_commit" not in caplog.text
        async with AsyncSession(bind) as session, session.begin(), mutex.lock(0):
            await count(session)
        await bind.dispose()

    asyncio.run(main())
    assert sql(database, f"SELECT n FROM {table}") == [12]
    assert "until_commit.sqlalchemy" in caplog.text


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_a_connection_that_closes_releases_its_locks(database: str, locks: lh.Client) -> None:
    with atomic(alias := django_alias(database)):
        lh.until_commit.django(locks.mutex("m").lock(), alias)
        connections[alias].close()
    assert locks.inspect() == []


@pytest.mark.long
@pytest.mark.parametrize("database", ["mysql"], indirect=True)
def test_a_snapshot_from_before_the_lock_is_refused(database: str, table: str, locks: lh.Client) -> None:
    alias = django_alias(database, OPTIONS={"isolation_level": "repeatable read"})
    for block in in_django(alias), in_sqlalchemy(engine(database)):
        with block as transaction:
            transaction.count(table)
            with pytest.raises(RuntimeError, match="READ COMMITTED"):
                transaction.hold(locks.mutex("m").lock())


def test_misuse_is_refused_with_the_remedy(url: str, locks: lh.Client) -> None:
    alias, mutex = django_alias(url), locks.mutex("m")
    with pytest.raises(RuntimeError, match="call this inside one"):
        lh.until_commit.django(mutex.lock(), alias)
    with pytest.raises(TypeError, match=r"lock\(timeout=5\), not Mutex"):
        lh.until_commit.django(mutex, alias)
    with pytest.raises(TypeError, match="synchronous"):
        lh.until_commit.django(locks.aio.mutex("m").lock(), alias)
    with pytest.raises(TypeError, match="expected a Session"):
        lh.until_commit.sqlalchemy(mutex.lock(), engine(url))


def test_a_transaction_shares_one_of_its_several_locks(begin: Any, locks: lh.Client) -> None:
    with begin() as transaction:
        both = transaction.hold(locks.all(["a", "b"]).lock(0))
        assert transaction.hold(locks.mutex("b").lock(0)).sequencer == both[1].sequencer
    assert locks.inspect() == []


@pytest.mark.parametrize("commits", [False, True])
def test_a_later_loss_says_whether_the_work_has_committed(
    begin: Any, table: str, isolated_locks: IsolatedLocks, commits: bool
) -> None:
    guard = isolated_locks.mutex("m").acquire()
    with suppress(KeyError), begin() as transaction:
        transaction.count(table)
        if not commits:
            raise KeyError
    with isolated_locks.lost("m"), pytest.raises(lh.Lost) as loss:
        guard.release()
    assert loss.value.committed == commits


def test_a_lock_from_before_the_transaction_is_watched_too(
    begin: Any, table: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    guard = locks.mutex("m").acquire()
    with begin() as transaction:
        transaction.count(table)
        guard.release()
    assert "was released before its transaction committed" in caplog.text


def test_a_job_inside_a_transaction_is_reported(
    begin: Any, table: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    @locks.exclusive("right", once_for="k")
    def around() -> None:
        with begin() as transaction:
            transaction.count(table)

    around()
    assert "inside a transaction" not in caplog.text
    with suppress(KeyError), begin() as transaction:
        locks.exclusive("wrong", once_for="k")(transaction.count)(table)
        raise KeyError
    assert "counts as done even if that rolls back" in caplog.text


def test_a_drivers_open_transaction_is_reported(
    locks: lh.Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    execute = locks.exclusive(name)(lambda connection, statement: connection.execute(statement).close())
    with closing(sqlite3.connect(":memory:")) as connection:
        for statement in "SELECT 1", "BEGIN":
            execute(connection, statement)
            assert ("its lock ends before the commit" in caplog.text) == (statement == "BEGIN")
        locks.exclusive("job", record=True)(id)(connection)
        assert "counts as done" in caplog.text


def test_only_unsent_changes_are_reported(
    locks: lh.Client, name: str, tmp_path: Any, caplog: pytest.LogCaptureFixture
) -> None:
    class Row:
        n: int

    mapper, bind = registry(), engine(f"sqlite:{tmp_path}/data.db")
    mapper.map_imperatively(
        Row, Table("t", mapper.metadata, Column("id", Integer, primary_key=True), Column("n", Integer))
    )
    mapper.metadata.create_all(bind)
    with Session(bind, expire_on_commit=False) as session:
        with locks.mutex("m").lock():
            session.add(row := Row(id=1, n=0))
            session.commit()
            session.refresh(row)
        session.add(Row(id=2, n=0))
        session.commit()
        with locks.mutex("unrelated").lock():
            row.n += 1
            session.commit()
        locks.exclusive("reads", once_for="k")(session.refresh)(row)
        session.commit()
        assert [record for record in caplog.records if record.thread == get_ident()] == []

        with session.begin(), locks.mutex("m").lock():
            session.refresh(row)
            row.n += 1
        assert "was released before" in caplog.text
        locks.exclusive(name, once_for="k")(lambda: session.add(Row(id=3)))()
        assert "counts as done" in caplog.text


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_a_job_may_read_with_psycopg(
    database: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    job = locks.exclusive("job", record=True)(lambda connection: connection.execute("SELECT 1").fetchall())
    with psycopg.connect(database) as connection:
        job(connection)
        assert "counts as done" not in caplog.text
        with connection.transaction():
            job(connection)
        assert "counts as done" in caplog.text


def has_committed(guard: lh.Guard, faults: IsolatedLocks) -> bool:
    with faults.lost(guard.name), pytest.raises(lh.Lost) as loss:
        guard.release()
    return loss.value.committed


@pytest.mark.parametrize("mode", ["off"], indirect=True)
def test_committed_says_whether_rows_have_changed(
    begin: Any, database: str, table: str, isolated_locks: IsolatedLocks, mode: str
) -> None:
    write, error = f"UPDATE {table} SET n = n + 1", "SELECT missing"
    for statements in (
        [f"{write} WHERE n < 0"],
        [write, error],
        [write, "ROLLBACK"],
        [write, "SAVEPOINT a", error, "ROLLBACK TO SAVEPOINT a"],
        ["SAVEPOINT a", write, "RELEASE SAVEPOINT a"],
        ["SAVEPOINT a", "SAVEPOINT b", write, "RELEASE SAVEPOINT b", "ROLLBACK TO SAVEPOINT a"],
        [f"INSERT INTO {table} VALUES (0) RETURNING n"],
    ):
        before, guard = sql(database, f"SELECT n FROM {table}"), isolated_locks.mutex("m").acquire()
        with begin() as transaction:
            for statement in statements:
                with suppress(Exception if statement == error else ()):
                    result = transaction.execute(statement)
                if "RETURNING" in statement:
                    result.fetchall()
        has_changed = sql(database, f"SELECT n FROM {table}") != before
        assert has_committed(guard, isolated_locks) == has_changed, statements


def test_autocommit_counts_if_rows_change(database: str, table: str, isolated_locks: IsolatedLocks) -> None:
    with closing(connections[django_alias(database)]) as django:
        for execute in django.cursor().execute, partial(sql, database):
            for matches in False, True:
                guard = isolated_locks.mutex("m").acquire()
                execute(f"UPDATE {table} SET n = n + 1 WHERE {matches}")
                assert has_committed(guard, isolated_locks) == matches


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_a_commit_that_fails_has_not_committed(
    begin: Any, database: str, table: str, isolated_locks: IsolatedLocks
) -> None:
    sql(database, f"ALTER TABLE {table} ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    guard = isolated_locks.mutex("m").acquire()
    with pytest.raises(Exception, match="duplicate key"), begin() as transaction:
        transaction.execute(f"INSERT INTO {table} VALUES (0)")
    assert not has_committed(guard, isolated_locks)


@pytest.mark.parametrize("end", ["commit", "rollback", "loss"])
def test_the_lock_outlasts_the_transaction_that_a_session_has_joined(
    database: str, table: str, isolated_locks: IsolatedLocks, end: str
) -> None:
    mutex = isolated_locks.mutex("m")
    with engine(database).connect() as connection:
        with (
            suppress(KeyError),
            pytest.raises(lh.Lost) if end == "loss" else nullcontext(),
            connection.begin(),
        ):
            for _ in range(2):
                with in_sqlalchemy(connection) as transaction:
                    guard = transaction.hold(mutex.lock(0))
                    transaction.count(table)
                assert guard.valid
            if end == "rollback":
                raise KeyError
            if end == "loss":
                with isolated_locks.lost("m"):
                    pass
        assert not mutex.locked()
        # This session begins the connection's transaction, so it also ends it.
        with in_sqlalchemy(connection) as transaction:
            transaction.hold(mutex.lock(0))
            transaction.count(table)
        assert not mutex.locked()
    assert sql(database, f"SELECT n FROM {table}") == [3 if end == "commit" else 1]


@pytest.mark.parametrize("work", ["read", "write", "until_commit", "until_commit and check"])
def test_a_loss_that_rolls_work_back_outweighs_an_earlier_commit(
    begin: Any, database: str, table: str, isolated_locks: IsolatedLocks, work: str
) -> None:
    mutex = isolated_locks.mutex("m")
    with pytest.raises(lh.Lost) as loss, begin() as transaction:  # noqa: PT012
        guard = transaction.hold(mutex.lock()) if "until_commit" in work else mutex.acquire()
        sql(database, f"UPDATE {table} SET n = 1")
        transaction.execute(f"UPDATE {table} SET n = 2" if work == "write" else f"SELECT n FROM {table}")
        isolated_locks.lost("m")
        if work != "until_commit":
            guard.check()
    assert loss.value.committed == ("do not repeat" in str(loss.value)) == (work == "read")
    if "until_commit" not in work:
        assert has_committed(guard, isolated_locks) == (work == "read")
    assert sql(database, f"SELECT n FROM {table}") == [1]
