"""A block does not use the snapshot that MySQL has taken before its lock."""

from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest
import sqlalchemy as sa
from databases import django_alias, engine, sql
from orms import in_django, in_sqlalchemy
from sqlalchemy.orm import Session, registry
from sqlalchemy.orm.exc import StaleDataError

import leasehold_locks as lh

pytestmark = [
    pytest.mark.versions,
    pytest.mark.old_sqlalchemy,
    pytest.mark.parametrize("database", ["mysql"], indirect=True),
]
refused = partial(pytest.raises, RuntimeError, match="READ COMMITTED.*ends_with_block")


@pytest.fixture(params=["django", "sqlalchemy"])
def begin(request: pytest.FixtureRequest, database: str) -> Any:
    if request.param == "django":
        return partial(in_django, django_alias(database, OPTIONS={"isolation_level": "repeatable read"}))
    return partial(in_sqlalchemy, engine(database))


@pytest.fixture
def log(database: str, name: str) -> str:
    sql(database, f"CREATE TABLE {name}log (n int)")
    return f"{name}log"


def test_a_transaction_that_has_only_read_gets_a_new_snapshot(
    begin: Any, database: str, table: str, locks: lh.Client
) -> None:
    with begin() as transaction:
        with transaction.savepoint():
            transaction.execute(f"SELECT count(*) FROM {table}")
        for _ in range(2):
            with locks.mutex("m").lock():
                if _ == 0:
                    sql(database, f"UPDATE {table} SET n = 5")
                transaction.count(table)
    assert sql(database, f"SELECT n FROM {table}") == [7]


@pytest.mark.parametrize(
    "earlier",
    [
        "INSERT INTO {} VALUES (1)",
        "SELECT n FROM {} FOR UPDATE",
        "SAVEPOINT open",
        "SELECT soundex(n) FROM {}",
    ],
)
def test_any_other_transaction_writes_nothing_after_an_outdated_read(
    begin: Any, database: str, table: str, log: str, locks: lh.Client, earlier: str
) -> None:
    with refused(), begin() as transaction:
        transaction.execute(f"SELECT n FROM {table}")
        transaction.execute(earlier.format(log))
        sql(database, f"UPDATE {table} SET n = 5")
        with locks.mutex("m").lock():
            transaction.count(table)
    assert (sql(database, f"SELECT n FROM {table}"), sql(database, f"SELECT n FROM {log}")) == ([5], [])


@pytest.mark.parametrize(
    "way", ["locking read", "atomic update", "only read", "no snapshot", "option", "committed"]
)
def test_the_nearest_correct_programs_pass(
    begin: Any, database: str, table: str, log: str, locks: lh.Client, way: str
) -> None:
    with begin() as transaction:
        if way == "committed":
            transaction.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        transaction.execute(f"INSERT INTO {log} VALUES (1)")
        if way != "no snapshot":
            transaction.execute(f"SELECT n FROM {table}")
        with locks.mutex("m", ends_with_block=way == "option").lock():
            transaction.execute(f"SELECT n FROM {table}" + " FOR UPDATE" * (way == "locking read"))
            if way != "only read":
                transaction.execute(f"UPDATE {table} SET n = {'n + 1' if way == 'atomic update' else 1}")
        transaction.execute(f"INSERT INTO {log} VALUES (2)")
    assert sql(database, f"SELECT n FROM {table}") == [way != "only read"]


def test_a_snapshot_that_was_asked_for_is_not_renewed(begin: Any, table: str, locks: lh.Client) -> None:
    with begin() as transaction:
        transaction.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        with refused(), locks.mutex("m").lock():
            transaction.count(table)


def test_the_writes_of_the_drivers_own_cursor_are_not_committed_early(
    database: str, table: str, log: str, locks: lh.Client
) -> None:
    with engine(database).connect() as connection, connection.begin() as transaction:
        connection.connection.cursor().execute(f"INSERT INTO {log} VALUES (1)")
        connection.exec_driver_sql(f"SELECT n FROM {table}")
        with locks.mutex("m").lock():
            connection.exec_driver_sql(f"SELECT n FROM {table}")
        transaction.rollback()
    assert sql(database, f"SELECT n FROM {log}") == []


@pytest.mark.parametrize("way", ["update", "overwrite", "insert"])
def test_a_cart_may_update_objects_item_by_item(database: str, name: str, locks: lh.Client, way: str) -> None:
    class Item:
        pass

    mapper = registry()
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("sold", sa.Integer)
    mapper.map_imperatively(Item, sa.Table(name, mapper.metadata, *columns))
    mapper.metadata.create_all(engine(database))
    sql(database, f"INSERT INTO {name} VALUES (1, 0), (2, 0)")
    with Session(engine(database)) as session:
        for key in 1, 2:
            if key == 2 and way == "overwrite":
                sql(database, f"UPDATE {name} SET sold = 1 WHERE id = 2")
            with locks.mutex(str(key)).lock():
                session.get(Item, key).sold += 1
                if key == 2 and way == "insert":
                    session.add(Item(id=3))
        if way == "update":
            session.commit()
        else:
            with refused() if way == "insert" else pytest.raises(StaleDataError):
                session.commit()
    assert sum(sql(database, f"SELECT sold FROM {name}")) == {"update": 2, "overwrite": 1, "insert": 0}[way]


@pytest.mark.parametrize("has_begun", [False, True])
def test_the_drivers_autocommit_leaves_no_snapshot(
    database: str, table: str, log: str, locks: lh.Client, has_begun: bool
) -> None:
    with in_sqlalchemy(engine(database, connect_args={"autocommit": True})) as transaction:
        transaction.execute("BEGIN" if has_begun else "SELECT 1")
        transaction.execute(f"INSERT INTO {log} VALUES (1)")
        transaction.execute(f"SELECT n FROM {table}")
        sql(database, f"UPDATE {table} SET n = 5")
        with refused() if has_begun else nullcontext(), locks.mutex("m").lock():
            transaction.count(table)
    assert sql(database, f"SELECT n FROM {table}") == [5 if has_begun else 6]


@pytest.mark.parametrize("kind", ["TABLE", "TEMPORARY TABLE"])
def test_an_implicit_commit_ends_the_snapshot(
    begin: Any, database: str, table: str, locks: lh.Client, kind: str
) -> None:
    with begin() as transaction:
        transaction.execute(f"SELECT n FROM {table}")
        sql(database, f"UPDATE {table} SET n = 5")
        with nullcontext() if kind == "TABLE" else refused(), locks.mutex("m").lock():
            transaction.execute(f"CREATE {kind} {table}new (n int)")
            transaction.count(table)
    assert sql(database, f"SELECT n FROM {table}") == [6 if kind == "TABLE" else 5]
