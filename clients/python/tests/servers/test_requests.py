"""The calls that a FastAPI request makes in the thread pool share its locks."""

import asyncio
from contextlib import nullcontext
from threading import Event, get_ident
from typing import Any

import httpx
import pytest
from anyio import to_thread
from databases import engine, sql
from fastapi import BackgroundTasks, Depends, FastAPI
from sqlalchemy import text
from sqlalchemy.orm import Session
from support import PATIENCE, claims, eventually, in_loop

import leasehold_locks as lh

pytestmark = [pytest.mark.versions, pytest.mark.parametrize("database", ["postgres"], indirect=True)]


@pytest.fixture
def session(database: str) -> Any:
    """A dependency that commits after its `yield`."""

    def begin() -> Any:
        with Session(engine(database)) as session, session.begin():
            yield session

    return Depends(begin)


def post(app: FastAPI, path: str = "/") -> Any:
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app").post(path)


@in_loop
async def test_the_lock_of_a_dependency_sees_the_routes_write(
    table: str, session: Any, locks: lh.Client
) -> None:
    app, seen = FastAPI(), []

    def check(_: Session = session) -> Any:
        yield
        seen.append(locks.mutex("m").locked())

    def locked(_: None = Depends(check)) -> Any:
        with locks.mutex("m").lock():
            yield

    @app.post("/", dependencies=[Depends(locked)])
    def route(db: Session = session) -> None:
        db.execute(text(f"DELETE FROM {table}"))

    await post(app)
    assert (seen, locks.inspect()) == ([True], [])


@pytest.mark.parametrize("way", ["same session", "other session", "other session inserts"])
@in_loop
async def test_a_later_call_borrows_the_lock(
    database: str, table: str, session: Any, locks: lh.Client, way: str
) -> None:
    app, seen = FastAPI(), []

    def later(db: Session) -> None:
        with locks.mutex("m").lock(0), Session(engine(database)) as other:
            assert locks.mutex("m").acquire(0) is None
            with locks.mutex("m", reentrant=True).lock(0):
                try:
                    query = (
                        f"INSERT INTO {table} VALUES (2) RETURNING n"
                        if "inserts" in way
                        else f"SELECT n FROM {table}"
                    )
                    seen.append((db if way == "same session" else other).scalar(text(query)))
                except RuntimeError as error:
                    seen.append(str(error).partition(" and ")[0])

    @app.post("/")
    def route(tasks: BackgroundTasks, db: Session = session) -> None:
        with locks.mutex("m").lock():
            db.execute(text(f"UPDATE {table} SET n = 1"))
        tasks.add_task(later, db)

    await post(app)
    refusal = "another transaction of this caller keeps the lock `m`"
    assert seen == [{"same session": 1, "other session": refusal, "other session inserts": 2}[way]]
    assert sql(database, f"SELECT n FROM {table}") == [1]


def test_the_owner_is_refused_only_the_tables_that_it_has_written(
    database: str, table: str, locks: lh.Client
) -> None:
    with Session(engine(database)) as session, Session(engine(database)) as other:
        with locks.mutex("m").lock():
            session.execute(text(f"UPDATE {table} SET n = 1"))
        with locks.mutex("m").lock():
            assert other.scalar(text("SELECT count(*) FROM pg_class"))
            with pytest.raises(RuntimeError, match="would get old rows"):
                other.scalar(text(f"SELECT n FROM {table}"))


@in_loop
async def test_a_keeper_gets_a_thread_and_the_waiters_get_no_more(
    table: str, session: Any, locks: lh.Client
) -> None:
    app, is_full = FastAPI(), Event()
    limiter = to_thread.current_default_thread_limiter()
    limiter.total_tokens = 3

    @app.post("/")
    def route(db: Session = session) -> dict[str, int]:
        with locks.mutex("m").lock(PATIENCE):
            assert is_full.wait(PATIENCE)
            db.execute(text(f"UPDATE {table} SET n = n + 1"))
        return {"waiters": len(claims(locks)) - 1}

    requests = asyncio.gather(*(post(app) for _ in range(8)))
    await asyncio.to_thread(
        eventually, lambda: len(claims(locks)) == 3 and limiter.statistics().tasks_waiting == 5
    )
    is_full.set()
    assert max(response.json()["waiters"] for response in await requests) <= 3


@pytest.mark.parametrize(
    ("statement", "is_refused"),
    [
        ("UPDATE {0}log SET n = 1, {0} = {0} + 1", False),
        ("SELECT n, {0}, 'FROM {0}' FROM {0}log ORDER BY n, {0} -- FROM {0}", False),
        ("INSERT INTO {0}log (n, {0}) VALUES (1, 1) ON CONFLICT (n) DO UPDATE SET n = 1, {0} = 2", False),
        ('SELECT 1 FROM (SELECT n FROM {0}log WHERE n > 0) AS a, public."{0}"', True),
        ("SELECT 1 FROM {0}log a JOIN ({0} b JOIN {0}log c ON true) ON true", True),
        ("UPDATE {0}log SET n = (SELECT max(n) FROM ONLY {0})", True),
    ],
)
def test_a_column_or_a_text_with_the_name_of_a_written_table_is_no_table(
    database: str, table: str, locks: lh.Client, statement: str, is_refused: bool
) -> None:
    sql(database, f"CREATE TABLE {table}log (n int PRIMARY KEY, {table} int)")
    with Session(engine(database)) as session, Session(engine(database)) as other:
        with locks.mutex("m").lock():
            session.execute(text(f"UPDATE {table} SET n = 1"))
        outcome = pytest.raises(RuntimeError, match="would get old rows") if is_refused else nullcontext()
        with locks.mutex("m").lock(), outcome:
            other.execute(text(statement.format(table)))


@in_loop
async def test_the_tasks_that_a_keeper_starts_share_a_limit(
    database: str, table: str, locks: lh.Client
) -> None:
    to_thread.current_default_thread_limiter().total_tokens = 1
    threads = set()
    with Session(engine(database)) as session:
        async with locks.aio.mutex("m").lock():
            session.execute(text(f"UPDATE {table} SET n = 1"))
            await asyncio.gather(*(to_thread.run_sync(lambda: threads.add(get_ident())) for _ in range(20)))
    assert len(threads) == 1
