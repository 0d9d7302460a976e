"""Locks inside the transactions of Django and SQLAlchemy."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from typing import Any

import psycopg
import pytest
from databases import django_alias, engine, for_sqlalchemy, sql
from django.db import connections
from django.db.transaction import atomic
from orms import in_django, in_sqlalchemy
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks

pytestmark = [pytest.mark.versions, pytest.mark.old_sqlalchemy]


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

    with isolated_locks.lost("m"), pytest.raises(lh.Lost) as loss:
        sell()
    assert loss.value.progress == "rolled-back"
    with isolated_locks.busy("m"), pytest.raises(lh.Busy):
        sell()
    sell()
    assert sql(database, f"SELECT n FROM {table}") == [1]


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_async_sessions(database: str, table: str, locks: lh.Client) -> None:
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
        async with AsyncSession(bind) as session, session.begin(), mutex.lock(0):
            await count(session)
        await bind.dispose()

    asyncio.run(main())
    assert sql(database, f"SELECT n FROM {table}") == [12]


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
