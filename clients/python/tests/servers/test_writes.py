"""What counts as a write under a lock, where the statement's first word does not tell."""

import sys
from contextlib import closing, suppress
from typing import Any

import django
import psycopg
import pytest
from databases import django_alias, engine, kind, sql
from django.db import connections
from django.db.transaction import atomic
from pymysql.constants.CLIENT import MULTI_STATEMENTS
from pymysql.cursors import SSCursor
from sqlalchemy import event
from sqlalchemy.ext.asyncio import create_async_engine
from support import in_loop

import leasehold_locks as lh

pytestmark = pytest.mark.versions
on_postgres = pytest.mark.parametrize("database", ["postgres"], indirect=True)
on_sqlite = pytest.mark.parametrize("database", ["sqlite"], indirect=True)
on_servers = pytest.mark.parametrize("database", ["postgres", "mysql"], indirect=True)


def held(locks: lh.Client) -> list[str]:
    return [queue.name for queue in locks.inspect()]


@pytest.fixture
def function(database: str, table: str) -> str:
    """It adds its argument to a second table, unless that is 0."""
    body = f"BEGIN IF k > 0 THEN INSERT INTO {table}log VALUES (k); END IF; RETURN k; END"
    body = f"LANGUAGE plpgsql AS '{body}'" if kind(database) == "postgres" else body
    sql(database, f"CREATE TABLE {table}log (n int)", f"CREATE FUNCTION f{table}(k int) RETURNS int {body}")
    return f"f{table}"


@on_servers
def test_a_function_keeps_the_lock_unless_the_server_rules_a_write_out(
    begin: Any, database: str, table: str, function: str, locks: lh.Client
) -> None:
    with begin() as transaction:
        for name, argument in ("reads", 0), ("writes", 1):
            with locks.mutex(name).lock():
                assert (
                    transaction.execute(f"SELECT {function}({argument}) FROM {table}").fetchone()[0]
                    == argument
                )
        assert held(locks) == ["reads"] * (kind(database) == "mysql") + ["writes"]


@on_servers
@pytest.mark.parametrize("argument", [0, 1])
def test_a_job_depends_on_a_transaction_only_if_it_has_written_there(
    begin: Any, table: str, function: str, locks: lh.Client, argument: int
) -> None:
    @locks.exclusive("job", once_for="{key}")
    def job(key: str) -> bool:
        return bool(transaction.execute(f"SELECT {function}({argument})").fetchall())

    with suppress(KeyError), begin() as transaction:
        transaction.execute(f"UPDATE {table} SET n = 1")
        assert (job("a"), job("a"), held(locks)) == (True, None, ["job"])
        if not argument:
            assert job("b")
        raise KeyError
    assert [run.end for run in locks.history("job")] == (["failed"] if argument else ["succeeded"] * 2)


@on_postgres
def test_a_server_that_cannot_tell_is_not_asked(database: str, name: str, locks: lh.Client) -> None:
    sql(database, f"CREATE DATABASE {name}")
    url = f"{database.rsplit('/', 1)[0]}/{name}"
    sql(url, "CREATE SCHEMA citus", "CREATE TABLE t (n int)")
    for job, query in ("table", "SELECT sqrt(n) FROM t"), ("call", "SELECT sqrt(2)"):
        with engine(url).connect() as connection, connection.begin() as transaction:
            locks.exclusive(job, record=True)(connection.exec_driver_sql)(query)
            assert held(locks) == [job]
            transaction.rollback()
    assert [locks.history(job)[0].end for job in ("table", "call")] == ["succeeded", "failed"]


@on_postgres
def test_savepoints_are_followed_in_any_spelling(begin: Any, table: str, locks: lh.Client) -> None:
    with begin() as transaction:
        for name, statements in {
            "earlier": [f"/* a */ DELETE/**/FROM {table}"],
            "undone": ["savepoint One", f"DELETE FROM {table}", 'SAVEPOINT "One"', "ROLLBACK WORK TO ONE"],
            "twice": ["SAVEPOINT a", f"DELETE FROM {table}", "SAVEPOINT a", "ROLLBACK TO a"],
            "after": [f"SAVEPOINT b; ROLLBACK TO b; DELETE FROM {table}"],
        }.items():
            with locks.mutex(name).lock():
                for statement in statements:
                    transaction.execute(statement)
        assert held(locks) == ["after", "earlier", "twice"]


@on_postgres
@pytest.mark.skipif(django.VERSION < (4, 2), reason="it uses psycopg 3")
def test_djangos_copy_keeps_the_lock_with_debug_too(database: str, table: str, locks: lh.Client) -> None:
    with closing(connections[alias := django_alias(database)]) as connection, atomic(alias):
        connection.force_debug_cursor = True
        with locks.mutex("out").lock(), connection.cursor().copy(f"COPY {table} TO STDOUT") as rows:
            assert list(rows)
        with locks.mutex("in").lock(), connection.cursor().copy(f"COPY {table} FROM STDIN") as rows:
            rows.write_row([1])
        assert held(locks) == ["in"]


@on_postgres
@pytest.mark.parametrize("commits_inside", [False, True])
def test_the_drivers_connection_keeps_the_lock_but_ties_no_job(
    database: str, table: str, locks: lh.Client, commits_inside: bool
) -> None:
    @locks.exclusive("job", record=True)
    def job() -> None:
        connection.connection.cursor().execute(f"DELETE FROM {table}")
        if commits_inside:
            connection.connection.commit()

    with engine(database).connect() as connection, connection.begin() as transaction:
        job()
        assert held(locks) == ["job"] * (not commits_inside)
        transaction.rollback()
    assert (held(locks), locks.history("job")[0].end) == ([], "succeeded")


@on_postgres
def test_so_does_a_cursor_of_a_connection_that_was_taken_earlier(
    database: str, table: str, locks: lh.Client
) -> None:
    with engine(database).begin() as connection:
        driver = connection.connection
        with locks.mutex("reads").lock():
            connection.exec_driver_sql(f"SELECT n FROM {table}")
        with locks.mutex("cursor").lock():
            driver.cursor().execute(f"DELETE FROM {table}")
        assert held(locks) == ["cursor"]


@on_postgres
@in_loop
async def test_so_does_that_of_an_async_connection(
    database: str, table: str, function: str, locks: lh.Client
) -> None:
    bind = create_async_engine(engine(database).url)
    async with bind.begin() as connection:
        async with locks.aio.mutex("reads").lock():
            await connection.exec_driver_sql(f"SELECT {function}(0)")
        async with locks.aio.mutex("driver").lock():
            await (await connection.get_raw_connection()).driver_connection.execute(f"DELETE FROM {table}")
        assert held(locks) == ["driver"]
    await bind.dispose()


@on_postgres
@pytest.mark.parametrize("argument", [0, 1])
def test_a_fence_asks_the_server_too(database: str, function: str, locks: lh.Client, argument: int) -> None:
    sql(database, lh.fence.schema("postgresql"))
    with psycopg.connect(database) as connection, suppress(KeyError):
        with locks.mutex(function).lock() as guard, lh.fence.psycopg(guard, connection):
            cursor = locks.exclusive("job", record=True)(connection.execute)(f"SELECT {function}({argument})")
            assert cursor.fetchall() == [(argument,)]
            raise KeyError
    assert locks.history("job")[0].end == ("failed" if argument else "succeeded")


@on_sqlite
def test_a_statement_does_no_more_work_for_more_kept_locks(begin: Any, table: str) -> None:
    locks, calls = lh.connect("memory:"), []
    with begin() as transaction:
        for item in range(200):
            calls.append(0)
            sys.setprofile((lambda *_: calls.append(calls.pop() + 1)) if item in (20, 199) else None)
            with locks.mutex(str(item)).lock():
                transaction.execute(f"INSERT INTO {table} VALUES (1)")
            sys.setprofile(None)
    assert 0 < calls[199] < 1.5 * calls[20]


@on_postgres
def test_no_snapshot_is_taken_before_the_tables_are_locked(
    database: str, table: str, locks: lh.Client
) -> None:
    @locks.exclusive("job", record=True)
    def job() -> Any:
        connection.exec_driver_sql(f"LOCK TABLE {table} IN ACCESS SHARE MODE")
        sql(database, f"UPDATE {table} SET n = 1")
        return connection.exec_driver_sql(f"SELECT n FROM {table}").scalar()

    with engine(database, isolation_level="REPEATABLE READ").connect() as connection, connection.begin():
        assert job() == 1
        assert locks.history("job")[0].end == "succeeded"


@on_postgres
def test_a_listener_of_begin_precedes_the_question(database: str, locks: lh.Client) -> None:
    statement = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"
    event.listen(bind := engine(database), "begin", lambda connection: connection.exec_driver_sql(statement))
    with bind.connect() as connection:
        assert locks.exclusive("job", record=True)(connection.exec_driver_sql)("SELECT sqrt(4)").scalar() == 2
    assert locks.history("job")[0].end == "succeeded"


@pytest.mark.parametrize("database", ["mysql"], indirect=True)
@pytest.mark.parametrize("way", ["unbuffered", "found rows", "several results"])
def test_no_question_replaces_a_result(database: str, table: str, locks: lh.Client, way: str) -> None:
    options = {"unbuffered": {"cursorclass": SSCursor}, "several results": {"client_flag": MULTI_STATEMENTS}}

    @locks.exclusive("job", record=True)
    def job(cursor: Any) -> Any:
        if way == "found rows":
            cursor.execute(f"SELECT SQL_CALC_FOUND_ROWS soundex('a') FROM {table} LIMIT 0")
            cursor.execute("SELECT found_rows()")
        elif way == "several results":
            cursor.execute(f"SELECT soundex('a') FROM {table}; SELECT 1")
            cursor.nextset()
        else:
            cursor.execute(f"SELECT n + 1, soundex('a') FROM {table}")
        return [row[0] for row in cursor.fetchall()]

    alias = django_alias(database, OPTIONS=options.get(way, {}))
    with closing(connections[alias]) as connection, atomic(alias), connection.cursor() as cursor:
        assert job(cursor) == [1]
