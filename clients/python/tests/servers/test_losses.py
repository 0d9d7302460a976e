"""What the error of a lost lock says."""

import asyncio
import pickle
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from contextvars import copy_context
from functools import partial
from typing import Any

import psycopg
import pytest
import redis
from databases import django_alias, engine, for_sqlalchemy, sql
from django.db import connections
from django.db.transaction import atomic
from sqlalchemy import NullPool, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from support import in_loop

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks

pytestmark = pytest.mark.versions
WRITE = "INSERT INTO seats VALUES (1)"
SCHEMA = "CREATE TABLE seats (n int)", "CREATE TABLE deferred (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)"
# A step is a word of `Player.play` or a statement. A list is a block, followed by its steps.
CASES = {
    "rolled-back": [
        ["lock", ["fence", "write", "lose"]],
        ["lock", ["fence", "write", "lose", "check"]],
        ["lock", "lose", ["fence", "write"]],
        ["lock", "lose", ["catch", ["fence", "write"]]],
        ["lock", ["catch", ["fence", "write", "lose"]], ["fence", "write"]],
        ["lock", ["catch", ["fence", "write", "fail"]], "lose", ["fence", "write"]],
        ["lock", ["plain", "SELECT count(*) FROM seats"], "lose", ["fence", "write"]],
        ["other", ["lock", ["fence", "write", "lose"]]],
        ["plain", ["lock", "write"], "lose"],
        ["other", ["fence", ["lock", "write"], "lose"]],
    ],
    "partial": [
        ["lock", "lose"],
        ["lock", "lose", "check"],
        ["bare", "lose"],
        ["lock", ["fence", "write"], "lose"],
        ["lock", ["fence", "write"], "lose", ["fence", "write"]],
        ["lock", ["fence", "write"], "overtake", ["catch", ["fence", "write"]], "lose"],
        ["lock", ["catch", ["fence", "write", "fail"]], "lose", "check"],
        ["lock", ["catch", ["fence", "INSERT INTO deferred VALUES (1), (1)"]], "lose", ["fence", "write"]],
        ["lock", ["other", ["fence", "write"]], "lose", ["fence", "write"]],
        ["other", ["fence", "write"], ["lock", ["fence", "write", "lose"]]],
        ["lock", ["plain", "write"], "lose", ["fence", "write"]],
        ["lock", ["plain", "write", "lose"]],
        ["plain", ["lock", "write", "lose"]],
    ],
}


@pytest.fixture(scope="session")
def shop(server: Callable[[str], str]) -> str:
    sql(url := server("postgres"), lh.fence.schema("postgres"), *SCHEMA)
    return url


class Player:
    """Runs the table's steps with one library, and with blocking or asynchronous locks."""

    def __init__(self, faults: IsolatedLocks, name: str, fence: Any, begin: Any, execute: Any) -> None:
        self.faults, self.name, self.fence, self.begin, self.execute = faults, name, fence, begin, execute
        self.locks: Any = faults
        self.marks: Any = None

    async def loss(self, step: Any) -> lh.Lost:
        self.marks.execute("DELETE FROM leasehold_fence WHERE name = %s", [self.name])
        with pytest.raises(lh.Lost) as loss:
            await self.play(step, None)
        return pickle.loads(pickle.dumps(loss.value))

    async def play(self, step: Any, guard: Any) -> None:
        word, *inner = step if isinstance(step, list) else [step]
        async with AsyncExitStack() as stack:
            match word:
                case "lock" | "other":
                    lock = self.locks.mutex(self.name if word == "lock" else f"{self.name}2").lock()
                    guard = (
                        stack.enter_context(lock)
                        if self.locks is self.faults
                        else await stack.enter_async_context(lock)
                    )
                case "bare":
                    stack.callback((guard := self.faults.mutex(self.name).acquire()).release)
                case "fence" | "plain":
                    stack.enter_context(self.fence(guard) if word == "fence" else self.begin())
                case "catch":
                    stack.enter_context(pytest.raises(Exception, match=r"."))
                case "lose":
                    stack.enter_context(self.faults.lost(self.name))
                case "overtake":
                    raise_mark = "UPDATE leasehold_fence SET exclusive_token = %s WHERE name = %s"
                    self.marks.execute(raise_mark, [guard.token + 1, self.name])
                case "check":
                    guard.check()
                case "fail":
                    raise KeyError("sold out")
                case _:
                    self.execute(WRITE if word == "write" else word)
            for each in inner:
                await self.play(each, guard)


@pytest.fixture(params=["psycopg", "django", "session", "connection"])
def player(
    request: pytest.FixtureRequest,
    shop: str,
    name: str,
    isolated_locks: IsolatedLocks,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Player]:
    monkeypatch.setenv("LEASEHOLD_CHECKS", "off")
    monkeypatch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")
    alias, used = django_alias(shop), set()

    def in_django(statement: str) -> None:
        used.add(connections[alias])
        connections[alias].cursor().execute(statement)

    with psycopg.connect(shop, autocommit=True) as raw, engine(shop).connect() as connection:
        target = Session(connection) if request.param == "session" else connection
        library = {
            "psycopg": (partial(lh.fence.psycopg, connection=raw), None, raw.execute),
            "django": (partial(lh.fence.django, using=alias), partial(atomic, alias), in_django),
        }.get(
            request.param,
            (
                partial(lh.fence.sqlalchemy, session=target),
                target.begin,
                lambda statement: target.execute(text(statement)),
            ),
        )
        player = Player(isolated_locks, name, *library)
        player.marks = raw
        yield player
    for each in used:
        each.close()


@pytest.mark.parametrize("api", ["blocking", "aio"])
@in_loop
async def test_progress_is_rolled_back_only_if_that_is_certain(player: Player, api: str) -> None:
    if api == "aio":
        player.locks = player.faults.aio
    for progress, cases in CASES.items():
        for case in cases:
            if player.begin or "'plain'" not in str(case):
                loss = await player.loss(case)
                assert (loss.progress, hasattr(loss, "committed")) == (progress, False), case


@pytest.mark.parametrize("write", ["autocommit", "open", "redis", "driver commit"])
def test_a_write_beside_the_refused_fence_is_partial(
    shop: str, server: Callable[[str], str], name: str, isolated_locks: IsolatedLocks, write: str
) -> None:
    guard = isolated_locks.mutex(name).acquire()
    with engine(shop).connect() as fenced, engine(shop).connect() as beside, ThreadPoolExecutor() as pool:
        if write == "autocommit":
            sql(shop, WRITE)
        elif write == "open":
            pool.submit(copy_context().run, beside.exec_driver_sql, WRITE).result()
        elif write == "redis":
            with redis.Redis.from_url(server("redis")) as client, lh.fence.redis(guard, client, name) as keys:
                keys.set(name, 1)
        with pytest.raises(lh.Lost) as loss, lh.fence.sqlalchemy(guard, fenced):  # noqa: PT012
            fenced.exec_driver_sql(WRITE)
            if write == "driver commit":
                fenced.connection.commit()
            isolated_locks.lost(name)
    assert loss.value.progress == "partial"
    with pytest.raises(lh.Lost):
        guard.release()


@in_loop
async def test_a_cancelled_fence_is_rolled_back(shop: str, name: str, isolated_locks: IsolatedLocks) -> None:
    session = AsyncSession(create_async_engine(for_sqlalchemy(shop), poolclass=NullPool))

    @isolated_locks.aio.exclusive(name, record=True)
    async def sell() -> None:
        async with lh.fence.sqlalchemy(lh.current_guard(), session):
            await session.execute(text(WRITE))
            isolated_locks.lost(name)
            await asyncio.Event().wait()

    with pytest.raises(lh.Lost) as loss:
        await sell()
    assert loss.value.progress == "rolled-back"
