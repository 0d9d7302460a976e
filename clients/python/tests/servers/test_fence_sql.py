"""The fences for psycopg, SQLAlchemy and Django."""

import asyncio
import pickle
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from contextvars import Context
from functools import partial
from typing import Any
from urllib.parse import quote

import psycopg
import pytest
from databases import django_alias, engine, for_sqlalchemy, kind, sql
from django.db import connections, transaction
from programs import COMMAND, PEER, output
from psycopg.rows import dict_row
from psycopg_pool import AsyncConnectionPool
from sqlalchemy import Column, Integer, NullPool, Table, create_engine, event, text
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, registry, scoped_session, sessionmaker
from support import eventually, in_loop

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks

pytestmark = pytest.mark.versions
Execute = Callable[[str], object]
Fence = Callable[..., AbstractContextManager[Execute]]
Server = Callable[[str], str]


@contextmanager
def with_psycopg(url: str, guard: Any, **options: str) -> Iterator[Execute]:
    # Factories that change the rows and the placeholders.
    connection = psycopg.connect(
        url, row_factory=dict_row, cursor_factory=getattr(psycopg, "RawCursor", None)
    )
    try:
        with lh.fence.psycopg(guard, connection, **options):
            yield connection.execute
    finally:
        # Unlike `with`, this does not commit.
        connection.close()


@contextmanager
def with_connection(url: str, guard: Any, **options: str) -> Iterator[Execute]:
    with engine(url).connect() as connection, lh.fence.sqlalchemy(guard, connection, **options):
        yield lambda statement: connection.execute(text(statement))


@contextmanager
def with_session(url: str, guard: Any, **options: str) -> Iterator[Execute]:
    session = scoped_session(sessionmaker(engine(url)))
    with session(), lh.fence.sqlalchemy(guard, session, **options):
        yield lambda statement: session.execute(text(statement))


@contextmanager
def with_django(url: str, guard: Any, **options: str) -> Iterator[Execute]:
    alias = django_alias(url)
    try:
        with lh.fence.django(guard, alias, **options), connections[alias].cursor() as cursor:
            yield cursor.execute
    finally:
        connections[alias].close()


def prepare(url: str, table: str) -> str:
    sql(url, lh.fence.schema(kind(url)), f"CREATE TABLE {table} (n INTEGER PRIMARY KEY, seen INTEGER)")
    return url


@pytest.fixture
def postgres(server: Server, name: str) -> str:
    return prepare(server("postgres"), name)


@pytest.fixture(
    params=[
        pytest.param(
            (database, fence),
            id=f"{database}-{fence.__name__}",
            marks=[pytest.mark.long] * (database == "mysql"),
        )
        for database in ("postgres", "mysql", "sqlite")
        for fence in (with_psycopg, with_connection, with_session, with_django)
        if database == "postgres" or fence is not with_psycopg
    ]
)
def fenced(request: pytest.FixtureRequest, server: Server, tmp_path: Any, name: str) -> tuple[str, Fence]:
    """A database with the table `name`, and one library's fence on it."""
    database, fence = request.param
    url = prepare(f"sqlite:{tmp_path}/data.db" if database == "sqlite" else server(database), name)
    return url, partial(fence, url)


def test_a_python_fence_and_a_rust_fence_refuse_each_others_stale_tokens(
    fenced: tuple[str, Fence], name: str
) -> None:
    url, fence = fenced
    lock = f"{name}/%25s:token'%C3%A9?$1%5C%F0%9F%94%92"

    def rust(holder: str) -> str:
        return output(PEER, "enter", url, f"{holder}:{lock}")

    def python(holder: str) -> str:
        try:
            with fence(f"{holder}:{lock}"):
                return "entered"
        except lh.Stale as stale:
            return f"stale {stale.seen}"

    # The tokens of a route that has moved are this large.
    for base, (one, other) in (0, (python, rust)), (2**53 - 10, (rust, python)):
        assert one(f"exclusive:{base + 2}") == "entered"
        assert other(f"exclusive:{base + 1}") == other(f"shared:{base + 1}") == f"stale {base + 2}"
        assert other(f"exclusive:{base + 2}") == "entered"
        assert one(f"shared:{base + 5}") == other(f"shared:{base + 4}") == "entered"
        assert other(f"exclusive:{base + 4}") == f"stale {base + 5}"


def test_only_the_latest_holder_writes_and_an_exception_rolls_back(
    fenced: tuple[str, Fence], name: str
) -> None:
    url, fence = fenced
    with lh.connect("memory:") as locks:
        with locks.mutex(name).lock() as old, fence(old) as execute:
            execute(f"INSERT INTO {name} (n) VALUES (1)")
        with locks.mutex(name).lock() as new:
            with pytest.raises(KeyError), fence(new) as execute:
                execute(f"INSERT INTO {name} (n) VALUES (2)")
                raise KeyError
            with fence(new) as execute:
                execute(f"INSERT INTO {name} (n) VALUES (3)")
    with pytest.raises(lh.Stale, match=f"token {old.token} is stale") as refusal, fence(old) as execute:
        execute(f"INSERT INTO {name} (n) VALUES (4)")
    copy = pickle.loads(pickle.dumps(refusal.value))
    assert (copy.token, copy.seen) == (old.token, new.token)
    assert sql(url, f"SELECT n FROM {name} ORDER BY n") == [1, 3]


def test_a_missing_table_fails_with_the_remedy(fenced: tuple[str, Fence], name: str) -> None:
    url, fence = fenced
    table = f"marks_{name}"
    with (
        pytest.raises(Exception, match=rf"fence\.schema\(.*table='{table}'\)"),
        fence("exclusive:1:a", table=table),
    ):
        pytest.fail("entered")
    sql(url, lh.fence.schema(kind(url), table=table), lh.fence.schema(kind(url), table=table))
    with fence("exclusive:7:a", table=table):
        pass
    assert sql(url, f"SELECT exclusive_token FROM {table}") == [7]


def test_several_locks_and_the_ancestors_of_a_node_are_all_checked(database: str, name: str) -> None:
    fence = partial(with_connection, prepare(database, name))
    with lh.connect("memory:") as locks:
        with locks.all([f"{name}b", f"{name}a"]).lock() as both, fence(both):
            pass
        with locks.mutex(f"{name}b").lock() as later, fence(later):
            pass
    with pytest.raises(lh.Stale), fence(both):
        pytest.fail("entered")
    with fence(f"exclusive:9:{name}"):
        pass
    with pytest.raises(lh.Stale, match="token 8 "), fence(f"exclusive:8/20:{name}/child"):
        pytest.fail("entered")


def test_a_later_holder_waits_for_the_transaction_of_an_earlier_one(postgres: str, name: str) -> None:
    def copy() -> None:
        with with_psycopg(postgres, f"exclusive:2:{name}") as execute:
            execute(f"INSERT INTO {name} (n) SELECT n + 1 FROM {name}")

    with ThreadPoolExecutor() as pool, with_django(postgres, f"exclusive:1:{name}") as execute:
        later = pool.submit(copy)
        eventually(lambda: later.done() or sql(postgres, "SELECT pid FROM pg_locks WHERE NOT granted"))
        execute(f"INSERT INTO {name} (n) VALUES (1)")
    later.result()
    assert sql(postgres, f"SELECT n FROM {name} ORDER BY n") == [1, 2]


def test_a_mark_that_was_not_raised_admits_no_holder(postgres: str, name: str) -> None:
    table = f"marks_{name}"
    sql(postgres, lh.fence.schema("postgres", table=table), f"INSERT INTO {table} VALUES ('a', 1, 0)")
    sql(postgres, f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
    sql(postgres, f"CREATE TRIGGER skip BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION {name}()")
    for holder in "exclusive:2:a", "shared:2:a", "exclusive:2:b":
        with pytest.raises(lh.Error, match="was not raised"), with_psycopg(postgres, holder, table=table):
            pytest.fail("entered")


def test_a_transaction_that_has_begun_is_refused(postgres: str, name: str) -> None:
    holder = f"exclusive:1:{name}"

    def refused(fence: AbstractContextManager[None], words: str = "outermost") -> None:
        with pytest.raises(RuntimeError, match=words), fence:
            pytest.fail("entered")

    with psycopg.connect(postgres) as raw:
        raw.execute("SELECT 1")
        refused(lh.fence.psycopg(holder, raw))
    with engine(postgres).begin() as connection:
        refused(lh.fence.sqlalchemy(holder, connection))
        refused(lh.fence.sqlalchemy(holder, Session(connection)))
    alias = django_alias(postgres)
    with transaction.atomic(alias):
        refused(lh.fence.django(holder, alias), "non_atomic_requests")
    transaction.set_autocommit(False, alias)
    refused(lh.fence.django(holder, alias), "autocommit")
    connections[alias].close()


def test_sqlalchemy_refuses_autocommit_and_work_after_an_inner_commit(database: str, name: str) -> None:
    prepare(database, name)
    holder = f"exclusive:1:{name}"
    for bind in (
        engine(database, isolation_level="AUTOCOMMIT"),
        engine(database).execution_options(isolation_level="AUTOCOMMIT"),
    ):
        with (
            Session(bind) as session,
            pytest.raises(RuntimeError, match="AUTOCOMMIT"),
            lh.fence.sqlalchemy(holder, session),
        ):
            pytest.fail("entered")
    with (
        Session(engine(database)) as session,
        pytest.raises(InvalidRequestError),
        lh.fence.sqlalchemy(holder, session),
    ):
        session.commit()
        session.execute(text(f"INSERT INTO {name} (n) VALUES (1)"))


def test_sqlalchemy_accepts_sqlite_with_an_explicit_begin(tmp_path: Any, name: str) -> None:
    url = prepare(f"sqlite:{tmp_path}/data.db", name)
    bind = engine(url, connect_args={"isolation_level": None})
    event.listen(bind, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with bind.connect() as connection, lh.fence.sqlalchemy("exclusive:3:a", connection):
        pass
    assert sql(url, "SELECT exclusive_token FROM leasehold_fence") == [3]


def test_sqlalchemy_reads_its_objects_again(postgres: str, name: str) -> None:
    class Row:
        seen: int

    mapper = registry()
    mapper.map_imperatively(
        Row, Table(name, mapper.metadata, Column("n", Integer, primary_key=True), Column("seen", Integer))
    )
    sql(postgres, f"INSERT INTO {name} VALUES (1, 0)")
    with Session(engine(postgres), expire_on_commit=False) as session:
        row = session.get(Row, 1)
        session.commit()
        sql(postgres, f"UPDATE {name} SET seen = 5")
        with lh.fence.sqlalchemy(f"exclusive:1:{name}", session):
            row.seen += 1
    assert sql(postgres, f"SELECT seen FROM {name}") == [6]


async def check_async(
    url: str, name: str, fence: Callable[[Any], Any], execute: Callable[[str], Any]
) -> None:
    create_triggers(url, name)
    mutex = lh.aio.connect("memory:").mutex(name)
    async with mutex.lock() as old, fence(old):
        await execute(f"INSERT INTO {name} (n) VALUES (1)")
        with pytest.raises(RuntimeError, match="outermost"):
            async with fence(old):
                pytest.fail("entered")
    async with mutex.lock() as new:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as timeout, fence(new):
                await execute(f"INSERT INTO {name} (n) VALUES (2)")
                timeout.reschedule(0)
                await asyncio.Event().wait()
        async with fence([new, f"exclusive:{new.token + 9}:{name}/other"]):
            await execute(f"INSERT INTO {name} (n) VALUES (3)")
    with pytest.raises(lh.Stale):
        async with fence(old):
            pytest.fail("entered")
    assert sql(url, f"SELECT n FROM {name} ORDER BY n") == [1, 3]
    assert sql(url, f"SELECT exclusive_token FROM leasehold_fence WHERE name = '{name}'") == [new.token]


def test_async_psycopg(postgres: str, name: str) -> None:
    async def main() -> None:
        async with await psycopg.AsyncConnection.connect(postgres) as connection:
            await check_async(
                postgres, name, lambda guard: lh.fence.psycopg(guard, connection), connection.execute
            )

    asyncio.run(main())


@pytest.mark.parametrize("use_session", [False, True])
@pytest.mark.parametrize(
    ("database", "driver"),
    [
        ("postgres", "postgresql+psycopg"),
        ("sqlite", "sqlite+aiosqlite"),
        pytest.param("postgres", "postgresql+asyncpg", marks=pytest.mark.long),
        pytest.param("mysql", "mysql+aiomysql", marks=pytest.mark.long),
    ],
    indirect=["database"],
)
def test_async_sqlalchemy(database: str, driver: str, use_session: bool, name: str) -> None:
    async def main() -> None:
        bind = create_async_engine(for_sqlalchemy(database, driver))
        async with AsyncSession(bind) if use_session else bind.connect() as target:
            await check_async(
                database, name, lambda g: lh.fence.sqlalchemy(g, target), lambda s: target.execute(text(s))
            )
        await bind.dispose()

    prepare(database, name)
    asyncio.run(main())


def test_bad_arguments_are_refused_with_the_remedy(postgres: str) -> None:
    with lh.connect("memory:") as locks, locks.semaphore("pool", 2).lock() as permit:
        for holder, error, words in [
            (permit, TypeError, "several are valid"),
            (locks.mutex("a"), TypeError, "takes the guard"),
            (34, TypeError, "not int"),
            ([], ValueError, "at least one"),
            ("34", ValueError, "looks like"),
        ]:
            with pytest.raises(error, match=words), with_psycopg(postgres, holder):
                pytest.fail("entered")
    with (
        pytest.raises(ValueError, match="ASCII letters"),
        with_psycopg(postgres, "exclusive:1:a", table="a; b"),
    ):
        pytest.fail("entered")
    with pytest.raises(TypeError, match="psycopg 3, not str"):
        lh.fence.psycopg("exclusive:1:a", postgres)
    with pytest.raises(TypeError, match="Session or Connection"):
        lh.fence.sqlalchemy("exclusive:1:a", engine(postgres))
    with pytest.raises(ValueError, match="no fence for 'oracle'; use postgresql"):
        lh.fence.schema("oracle")


def test_a_loss_says_whether_it_has_rolled_the_work_back(
    fenced: tuple[str, Fence], name: str, isolated_locks: IsolatedLocks
) -> None:
    url, fence = fenced
    with pytest.raises(lh.Lost) as early, isolated_locks.mutex(name).lock() as guard, fence(guard) as execute:
        execute(f"INSERT INTO {name} (n) VALUES (1)")
        isolated_locks.lost(name)
    with (
        pytest.raises(lh.Lost) as late,
        isolated_locks.mutex(f"{name}2").lock() as guard,
    ):
        with fence(guard) as execute:
            execute(f"INSERT INTO {name} (n) VALUES (2)")
        isolated_locks.lost(guard.name)
    assert (early.value.outcome, late.value.outcome) == ("not-applied", "unknown")
    assert (pickle.loads(pickle.dumps(early.value)).progress, late.value.progress) == (
        "rolled-back",
        "partial",
    )
    assert sql(url, f"SELECT n FROM {name}") == [2]


@pytest.mark.parametrize("commit_inside", [False, True])
def test_sqlalchemy_is_usable_after_a_refused_commit(
    database: str, name: str, isolated_locks: IsolatedLocks, commit_inside: bool
) -> None:
    bind = create_engine(for_sqlalchemy(prepare(database, name)))
    isolated_locks.lost(name)
    guard = isolated_locks.mutex(name).acquire()
    for n, target in enumerate([Session(bind), bind.connect()]):
        with target:
            with pytest.raises(lh.Lost), lh.fence.sqlalchemy(guard, target):
                target.execute(text(f"INSERT INTO {name} (n) VALUES (9)"))
                if commit_inside:
                    target.commit()
            target.execute(text(f"INSERT INTO {name} (n) VALUES ({n})"))
            target.commit()
    bind.dispose()
    assert sql(database, f"SELECT n FROM {name} ORDER BY n") == [0, 1]


@pytest.mark.parametrize("is_fenced", [True, False])
def test_a_loss_does_not_cancel_a_commit(
    postgres: str, name: str, isolated_locks: IsolatedLocks, is_fenced: bool
) -> None:
    sql(postgres, f"ALTER TABLE {name} ADD UNIQUE (seen) DEFERRABLE INITIALLY DEFERRED")

    async def write() -> None:
        async with await psycopg.AsyncConnection.connect(postgres) as connection:
            async with isolated_locks.aio.mutex(name).lock() as guard, lh.fence.psycopg(guard, connection):
                await connection.execute(f"INSERT INTO {name} VALUES (1, 0)")

    async def write_unfenced() -> None:
        bind = create_async_engine(for_sqlalchemy(postgres), poolclass=NullPool)
        async with bind.connect() as connection, isolated_locks.aio.mutex(name).lock(), connection.begin():
            await connection.execute(text(f"INSERT INTO {name} VALUES (1, 0)"))

    # The commit waits for this transaction, to check the constraint.
    with ThreadPoolExecutor() as pool, psycopg.connect(postgres) as rival:
        rival.execute(f"INSERT INTO {name} VALUES (2, 0)")
        writer = pool.submit(asyncio.run, write() if is_fenced else write_unfenced())
        eventually(lambda: sql(postgres, "SELECT pid FROM pg_locks WHERE NOT granted"))
        isolated_locks.lost(name)
        assert sql(postgres, f"SELECT n FROM {name}") == []
        rival.rollback()
    assert writer.exception().progress == "partial"
    assert sql(postgres, f"SELECT n FROM {name}") == [1]


def test_an_orm_write_around_the_fence_is_reported(
    fenced: tuple[str, Fence], name: str, tmp_path: Any, caplog: pytest.LogCaptureFixture
) -> None:
    elsewhere = prepare(f"sqlite:{tmp_path}/other.db", name)
    django = connections[django_alias(elsewhere)]
    with fenced[1](f"exclusive:1:{name}") as execute:
        with with_session(elsewhere, f"exclusive:1:{name}") as inner:
            inner(f"INSERT INTO {name} (n) VALUES (1)")
            execute(f"INSERT INTO {name} (n) VALUES (1)")
        sql(elsewhere, f"SELECT n FROM {name}", f"UPDATE {name} SET seen = 1")
        django.cursor().execute(f"DELETE FROM {name}")
    sql(elsewhere, f"INSERT INTO {name} (n) VALUES (2)")
    django.close()
    reported = [message.split("`")[1] for message in caplog.messages if "not fenced" in message]
    assert reported == [f"UPDATE {name}", f"DELETE FROM {name}"]


def create_triggers(url: str, table: str, suffix: str = "") -> None:
    script = output(
        COMMAND, "schema", "fence", "--dialect", kind(url), "--table", table, "--lock", table + suffix
    )
    with closing(engine(url).raw_connection()) as connection:
        cursor = connection.cursor()
        if kind(url) == "mysql":
            for statement in script.split("//")[1:-1]:
                cursor.execute(statement)
        else:
            getattr(cursor, "executescript", cursor.execute)(script)
        connection.commit()


def test_the_triggers_get_the_token_of_a_writer(fenced: tuple[str, Fence], name: str) -> None:
    url, fence = fenced
    create_triggers(url, name)
    with fence(f"exclusive:5:{name}") as execute:
        execute(f"INSERT INTO {name} (n) VALUES (1)")
    with pytest.raises(Exception, match="token"), fence(f"shared:6:{name}") as execute:
        execute(f"INSERT INTO {name} (n) VALUES (2)")
    assert sql(url, f"SELECT n FROM {name}") == [1]


def test_the_triggers_admit_several_locks_and_keep_their_marks(fenced: tuple[str, Fence], name: str) -> None:
    url, fence = fenced
    create_triggers(url, name, "/{n}")
    with fence(
        [f"exclusive:{token}:{name}/{n}" for token, n in [(4, 1), (5, 1), (90, 2), (7, 3)]]
    ) as execute:
        execute(f"INSERT INTO {name} (n) VALUES (1), (2)")
    marks = f"SELECT exclusive_token FROM leasehold_fence WHERE name LIKE '{name}/_' ORDER BY name"
    assert sql(url, marks) == [5, 90, 7]


def test_a_stale_token_is_refused_in_any_position(fenced: tuple[str, Fence], name: str) -> None:
    url, fence = fenced
    with fence([f"exclusive:5:{name}/{n}" for n in range(3)]):
        pass
    for stale in range(3):
        holders = [f"exclusive:{4 if n == stale else 6}:{name}/{n}" for n in range(3)]
        with pytest.raises(lh.Stale, match="4"), fence(holders):
            pytest.fail("the block ran")
    # A later reader in the same fence does not admit an earlier one.
    with pytest.raises(lh.Stale), fence([f"shared:6:{name}/0", f"shared:4:{name}/0"]):
        pytest.fail("the block ran")
    with fence([f"shared:7:{name}/0", f"shared:6:{name}/0"]):
        pass
    marks = f"SELECT exclusive_token * 10 + shared_token FROM leasehold_fence WHERE name LIKE '{name}/_'"
    assert sql(url, f"{marks} ORDER BY name") == [57, 50, 50]


@pytest.mark.parametrize("fence", [with_psycopg, with_connection, with_session, with_django])
def test_postgresql_locks_all_marks_by_name_in_one_statement(fence: Fence, postgres: str, name: str) -> None:
    marks = f"{name}_marks"
    sql(
        postgres,
        lh.fence.schema("postgresql", table=marks),
        f"ALTER TABLE {marks} ADD nth serial, ADD began timestamptz DEFAULT statement_timestamp()",
    )
    locks = ["b", "NULL", "é", "a,b", '"', "{", "B", "a/b", "a"]
    with fence(postgres, [f"exclusive:5:{quote(lock)}" for lock in locks], table=marks):
        pass
    assert sql(postgres, f"SELECT name FROM {marks} ORDER BY nth") == sorted(locks)
    assert sql(postgres, f"SELECT count(DISTINCT began) FROM {marks}") == [1]


def test_a_connection_forgets_the_token(database: str, name: str) -> None:
    create_triggers(prepare(database, name), name)
    alias, holder = django_alias(database), f"exclusive:5:{name}"
    sql_text = f"UPDATE {name} SET seen = seen + 1"
    with with_session(database, holder) as execute:
        execute(f"INSERT INTO {name} VALUES (1, 0)")
    with engine(database).connect() as connection, closing(connections[alias]) as django:
        for fence, execute in [
            (partial(lh.fence.sqlalchemy, holder, connection), connection.exec_driver_sql),
            (partial(lh.fence.django, holder, alias), django.cursor().execute),
        ]:
            for fails in False, True:
                with suppress(KeyError), fence():
                    execute(sql_text)
                    if fails:
                        raise KeyError
                with pytest.raises(Exception, match="no fencing token"):
                    execute(sql_text)
                connection.rollback()
    assert sql(database, f"SELECT seen FROM {name}") == [2]


@in_loop
async def test_a_loss_after_a_commit_inside_the_block_says_so(
    postgres: str, name: str, isolated_locks: IsolatedLocks
) -> None:
    bind = create_async_engine(for_sqlalchemy(postgres))
    for n, is_cancelled in enumerate([False, True]):
        with pytest.raises(lh.Lost) as loss:
            async with isolated_locks.aio.mutex(f"{name}{n}").lock() as guard, AsyncSession(bind) as session:
                async with lh.fence.sqlalchemy(guard, session):
                    await session.commit()
                    isolated_locks.lost(guard.name)
                    await asyncio.Event().wait() if is_cancelled else guard.check()
        assert loss.value.progress == "partial"
    await bind.dispose()


def test_a_statement_cannot_end_the_transaction(fenced: tuple[str, Fence], name: str) -> None:
    url, fence = fenced
    for statement in (
        "/* ' */ commit",
        "SELECT 1; ROLLBACK",
        f"TRUNCATE {name}" if kind(url) == "mysql" else "SELECT 1; END",
    ):
        with pytest.raises(RuntimeError, match="would end"), fence(f"exclusive:1:{name}") as execute:
            execute(f"INSERT INTO {name} (n) VALUES (1)")
            execute(statement)
    with fence(f"exclusive:1:{name}") as execute:
        for statement in (
            "SAVEPOINT s",
            "SELECT '; COMMIT'",
            "ROLLBACK TO s",
            f"INSERT INTO {name} (n) VALUES (2)",
        ):
            execute(statement)
    assert sql(url, f"SELECT n FROM {name}") == [2]


def test_nothing_commits_after_the_driver_has_ended_the_transaction(database: str, name: str) -> None:
    alias, holder = django_alias(prepare(database, name)), f"exclusive:1:{name}"
    with engine(database).connect() as connection, closing(connections[alias]) as django:
        for fence, execute, driver in [
            (lh.fence.sqlalchemy(holder, connection), connection.exec_driver_sql, connection.connection),
            (lh.fence.django(holder, alias), django.cursor().execute, django.connection),
        ]:
            with pytest.raises(RuntimeError, match="has been ended inside"), fence:
                driver.rollback()
                execute(f"INSERT INTO {name} (n) VALUES (1)")
    assert sql(database, f"SELECT n FROM {name}") == []


@pytest.mark.parametrize("in_statement", [False, True])
def test_a_hung_block_does_not_block_the_next_holder(
    fenced: tuple[str, Fence], name: str, isolated_locks: IsolatedLocks, in_statement: bool
) -> None:
    url, fence = fenced
    if in_statement and kind(url) != "postgres":
        pytest.skip("the test needs to see the running statement")

    def take_over() -> None:
        if in_statement:
            eventually(lambda: sql(url, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        isolated_locks.lost(name)
        with fence(f"exclusive:{guard.token + 1}:{name}") as execute:
            execute(f"INSERT INTO {name} (n) VALUES (2)")

    guard = isolated_locks.mutex(name).acquire()
    with ThreadPoolExecutor() as pool, pytest.raises(lh.Lost) as loss, fence(guard) as execute:
        execute(f"INSERT INTO {name} (n) VALUES (1)")
        # In free-threaded Python, a new thread inherits the locks of this context.
        successor = pool.submit(Context().run, take_over)
        execute("SELECT pg_sleep(600)") if in_statement else successor.result()
        execute(f"INSERT INTO {name} (n) VALUES (3)")
        pytest.fail("a statement ran after the loss")
    assert (loss.value.progress, sql(url, f"SELECT n FROM {name}")) == ("rolled-back", [2])
    assert ("canceling statement" in str(loss.value.__cause__)) == in_statement


def test_a_connection_is_usable_after_a_loss_in_a_savepoint(
    postgres: str, name: str, isolated_locks: IsolatedLocks
) -> None:
    alias = django_alias(postgres)
    with psycopg.connect(postgres) as raw, engine(postgres).connect() as core, closing(connections[alias]):
        for fence, target, savepoint in [
            (lh.fence.psycopg, raw, raw.transaction),
            (lh.fence.sqlalchemy, core, core.begin_nested),
            (lh.fence.django, alias, partial(transaction.atomic, alias)),
        ]:
            guard = isolated_locks.mutex(name).acquire()
            with pytest.raises(lh.Lost), fence(guard, target), savepoint():
                with isolated_locks.lost(name), with_psycopg(postgres, guard.sequencer):
                    pass
            with isolated_locks.mutex(name).lock() as guard, fence(guard, target):
                pass
            assert sql(postgres, f"SELECT exclusive_token FROM leasehold_fence WHERE name = '{name}'") == [
                guard.token
            ]


@pytest.mark.parametrize("library", ["psycopg", "connection", "session"])
@in_loop
async def test_a_loss_cancels_the_block_and_its_tasks_cannot_outlive_it(
    postgres: str, name: str, isolated_locks: IsolatedLocks, library: str
) -> None:
    bind, ended = create_async_engine(for_sqlalchemy(postgres)), asyncio.Event()
    if library == "psycopg":
        target, fence, query = (
            await psycopg.AsyncConnection.connect(postgres, autocommit=True),
            lh.fence.psycopg,
            str,
        )
    else:
        target, fence, query = (
            AsyncSession(bind) if library == "session" else bind.connect(),
            lh.fence.sqlalchemy,
            text,
        )

    async def write(n: int) -> None:
        await ended.wait()
        await target.execute(query(f"INSERT INTO {name} (n) VALUES ({n})"))
        await target.commit()

    async with target:
        with pytest.raises(lh.Lost):
            async with fence(await isolated_locks.aio.mutex(name).acquire(), target):
                straggler = asyncio.create_task(write(1))
                isolated_locks.lost(name)
                await ended.wait()
        ended.set()
        with pytest.raises(RuntimeError, match="started inside a fence"):
            await straggler
        await write(2)
    await bind.dispose()
    assert sql(postgres, f"SELECT n FROM {name}") == [2]


@in_loop
async def test_a_task_may_borrow_the_fences_connection_from_its_pool(
    postgres: str, name: str, mode: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def write(source: Any, n: int) -> None:
        await ended.wait()
        async with source as connection:
            await connection.execute(f"INSERT INTO {name} (n) VALUES ({n})")

    async with AsyncConnectionPool(postgres, min_size=1, open=False) as pool:
        ended = asyncio.Event()
        async with pool.connection() as db:
            with suppress(KeyError):
                async with lh.fence.psycopg(f"exclusive:1:{name}", db):
                    straggler = asyncio.create_task(write(nullcontext(db), 1))
                    raise KeyError
            ended.set()
            with pytest.raises(RuntimeError, match="started inside a fence"):
                await straggler
        with suppress(KeyError):
            async with pool.connection() as db, lh.fence.psycopg(f"exclusive:1:{name}", db):
                independent = asyncio.create_task(write(pool.connection(), 2))
                raise KeyError
        await independent
        assert sql(postgres, f"SELECT n FROM {name}") == [2]
        assert "started inside" not in caplog.text

        ended.clear()
        async with pool.connection() as db:
            async with lh.fence.psycopg(f"exclusive:1:{name}", db):
                after_commit = asyncio.create_task(write(nullcontext(db), 3))
            ended.set()
            with pytest.raises(RuntimeError, match="started inside") if mode == "strict" else nullcontext():
                await after_commit
        assert ("started inside" in caplog.text) == (mode == "warn")


def test_a_fence_hooks_only_its_own_connection(postgres: str, name: str) -> None:
    with Session(bind := engine(postgres)) as session, lh.fence.sqlalchemy(f"exclusive:1:{name}", session):
        assert not any([bind._has_events, bind.dialect._has_events, Session().dispatch.do_orm_execute])
    with psycopg.connect(postgres) as connection:
        with lh.fence.psycopg(f"exclusive:1:{name}", connection):
            pass
        assert "wait" not in vars(connection)


def test_a_fence_that_cannot_see_statements_refuses(
    postgres: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute = psycopg.Cursor._execute_gen
    monkeypatch.setattr(psycopg.Cursor, "_execute_gen", lambda *a, **k: (yield from execute(*a, **k)))
    with pytest.raises(RuntimeError, match="cannot see"), with_psycopg(postgres, f"exclusive:1:{name}"):
        pytest.fail("entered")


@pytest.mark.skipif(sys.version_info < (3, 14), reason="template strings need Python 3.14")
def test_the_values_of_a_template_string_stay_text(postgres: str, name: str) -> None:
    names = {"value": 'it\'s "late"; commit now', "code": psycopg.sql.SQL("COMMIT")}
    with with_psycopg(postgres, f"exclusive:1:{name}") as execute:
        cursor = psycopg.Cursor(execute.__self__)
        assert cursor.execute(eval('t"SELECT {value} AS v"', names)).fetchone() == {"v": names["value"]}
        with pytest.raises(RuntimeError, match="would end"):
            cursor.execute(eval('t"SELECT 1; {code:q}"', names))


@pytest.mark.parametrize("checks", [False, True])
def test_a_lost_fence_after_a_commit_is_partial(
    fenced: tuple[str, Fence], name: str, isolated_locks: IsolatedLocks, checks: bool
) -> None:
    url, fence = fenced
    guards = isolated_locks.all([name]).acquire()
    with fence(guards) as execute:
        execute(f"INSERT INTO {name} (n) VALUES (1)")
    with pytest.raises(lh.Lost) as loss, fence(guards) as execute:
        execute(f"INSERT INTO {name} (n) VALUES (2)")
        isolated_locks.lost(name)
        if checks:
            guards.check()
    with pytest.raises(lh.Lost) as release:
        guards.release()
    assert loss.value.progress == release.value.progress == "partial"
    assert sql(url, f"SELECT n FROM {name}") == [1]


@pytest.mark.parametrize("work", ["read", "write", "fence"])
@in_loop
async def test_cancelled_work_after_a_commit_is_partial(
    postgres: str, name: str, isolated_locks: IsolatedLocks, work: str
) -> None:
    bind = create_async_engine(for_sqlalchemy(postgres), poolclass=NullPool)
    with pytest.raises(lh.Lost) as loss:
        async with isolated_locks.aio.mutex(name).lock() as guard, AsyncSession(bind) as session:
            async with lh.fence.sqlalchemy(guard, session):
                await session.execute(text(f"INSERT INTO {name} (n) VALUES (1)"))
            async with lh.fence.sqlalchemy(guard, session) if work == "fence" else nullcontext():
                await session.execute(text(f"DELETE FROM {name}" if work == "write" else "SELECT 1"))
                isolated_locks.lost(name)
                await asyncio.Event().wait()
    assert (loss.value.progress, sql(postgres, f"SELECT n FROM {name}")) == ("partial", [1])
