"""What the error of a lost lock says. Most cases are in clients/binding/losses.json."""

import asyncio
import json
import pickle
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing, nullcontext, suppress
from functools import partial
from typing import Any

import django
import psycopg
import pytest
import redis
from databases import django_alias, engine, for_sqlalchemy, sql
from django.db import connections
from django.db.transaction import atomic
from programs import ROOT
from sqlalchemy import NullPool, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from support import in_loop, run

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks

TABLE = json.loads((ROOT / "clients/binding/losses.json").read_text())
WRITE = "INSERT INTO seats VALUES (1)"


@pytest.fixture(scope="session")
def shop(server: Callable[[str], str]) -> str:
    sql(url := server("postgres"), lh.fence.schema("postgres"), *TABLE["schema"])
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
async def test_the_shared_cases(player: Player, api: str) -> None:
    if api == "aio":
        player.locks = player.faults.aio
    wrong = []
    for case in TABLE["cases"]:
        if player.begin or "'plain'" not in str(case["run"]):
            loss = await player.loss(case["run"])
            if (loss.committed, loss.progress) != (case.get("committed", loss.committed), case["progress"]):
                wrong.append((case["name"], loss.committed, loss.progress))
    assert wrong == []


@in_loop
async def test_which_statements_write(player: Player) -> None:
    for statement in TABLE["writes"] + TABLE["reads"]:
        writes = statement in TABLE["writes"]
        loss = await player.loss(["lock", ["fence", statement], "lose", ["fence", "write"]])
        assert loss.committed == writes, statement
        if player.begin:
            loss = await player.loss(["bare", ["plain", statement], "lose"])
            assert loss.committed == writes, statement
            assert loss.progress == "partial" or not writes, statement


def outcome(guard: lh.Guard, faults: IsolatedLocks) -> tuple[bool, str]:
    with faults.lost(guard.name), pytest.raises(lh.Lost) as loss:
        guard.release()
    return loss.value.committed, loss.value.progress


@pytest.mark.skipif(django.VERSION < (4, 2), reason="it uses psycopg 3")
def test_other_routes_through_django(shop: str, isolated_locks: IsolatedLocks) -> None:
    def copy() -> None:
        with cursor.copy("COPY seats FROM STDIN") as rows:
            rows.write_row([1])

    with closing(connections[django_alias(shop)]) as connection, connection.cursor() as cursor:
        for work, expected in [
            (copy, (True, "partial")),
            (partial(cursor.callproc, "sell"), (True, "partial")),
            (partial(cursor.execute, psycopg.sql.SQL(WRITE)), (True, "partial")),
            (partial(cursor.execute, "SELECT 1, sell()"), (False, "partial")),
            (partial(cursor.execute, "SELECT count(*) FROM seats WHERE (n = 1)"), (False, "nothing-seen")),
            (partial(cursor.execute, "SELECT ts_rank('a', 'a')"), (False, "partial")),
        ]:
            guard = isolated_locks.mutex("m").acquire()
            work()
            assert outcome(guard, isolated_locks) == expected, work


@pytest.mark.skipif(django.VERSION < (4, 2), reason="it uses psycopg 3")
@pytest.mark.parametrize("is_atomic", [False, True])
@pytest.mark.parametrize("row", [1, "refused by the server", KeyError("given up")], ids=repr)
@pytest.mark.parametrize("is_after_write", [False, True])
def test_only_a_complete_copy_has_committed(
    shop: str, isolated_locks: IsolatedLocks, row: object, is_atomic: bool, is_after_write: bool
) -> None:
    alias, count = django_alias(shop), partial(sql, shop, "SELECT count(*) FROM seats")
    before, guard = count(), isolated_locks.mutex("m").acquire()
    with closing(connections[alias]) as connection, connection.cursor() as cursor:
        with atomic(alias) if is_atomic else nullcontext():
            if is_after_write:
                cursor.execute(WRITE)
            # After a write, the COPY has a savepoint or a transaction of its own.
            with suppress(KeyError, psycopg.DataError), atomic(alias) if is_after_write else nullcontext():
                with cursor.copy("COPY seats FROM STDIN") as rows:
                    rows.write_row([2])
                    if isinstance(row, Exception):
                        raise row
                    rows.write_row([row])
    is_stored = row == 1 or is_after_write
    assert outcome(guard, isolated_locks) == (is_stored, "partial")
    assert (count() != before) == is_stored


def test_a_permit_sees_commits(shop: str, isolated_locks: IsolatedLocks) -> None:
    guard = isolated_locks.semaphore("s", 2).acquire()
    sql(shop, WRITE)
    assert outcome(guard, isolated_locks) == (False, "partial")


def test_a_redis_fence_has_written(
    shop: str, server: Callable[[str], str], name: str, isolated_locks: IsolatedLocks
) -> None:
    guard = isolated_locks.mutex(name).acquire()
    with redis.Redis.from_url(server("redis")) as client, lh.fence.redis(guard, client, name) as fenced:
        fenced.set(name, 1)
    isolated_locks.lost(name)
    with psycopg.connect(shop) as connection, pytest.raises(lh.Lost), lh.fence.psycopg(guard, connection):
        pass
    assert outcome(guard, isolated_locks) == (True, "partial")


@in_loop
async def test_jobs_reentries_and_async_sessions(shop: str, name: str, isolated_locks: IsolatedLocks) -> None:
    locks = isolated_locks.aio
    session = AsyncSession(create_async_engine(for_sqlalchemy(shop), poolclass=NullPool))

    async def lose() -> None:
        with isolated_locks.lost(name):
            pass

    async def sell(*, waits: bool = False, repeats: bool = False) -> None:
        async with lh.fence.sqlalchemy(lh.current_guard(), session):
            await session.execute(text(WRITE))
        await lose()
        if repeats:
            await sell()
        if waits:
            await asyncio.Event().wait()

    async def inside_a_session() -> None:
        async with session.begin():
            await locked(lose)()

    locked = locks.exclusive(name, reentrant=True)
    for work, expected in [
        (locks.exclusive(name, record=True)(sell), (True, "finished")),
        (partial(locked(sell), waits=True), (True, "partial")),
        (partial(locked(sell), repeats=True), (True, "partial")),
        (locked(locked(sell)), (True, "partial")),
        (inside_a_session, (False, "nothing-seen")),
    ]:
        with pytest.raises(lh.Lost) as loss:
            await work()
        assert (loss.value.committed, loss.value.progress) == expected, work


@pytest.mark.parametrize("begin", ["create_engine('sqlite://').begin()", "orm.Session().begin()"])
def test_the_first_lock_of_a_process_sees_the_transaction_around_it(url: str, begin: str) -> None:
    code = f"""
        import asyncio, logging
        logging.disable()
        from sqlalchemy import create_engine, orm
        from leasehold_locks import Lost, testing
        async def main():
            try:
                with testing.isolated() as faults, {begin}:
                    async with faults.aio.mutex("m").lock():
                        faults.lost("m")
            except Lost as loss:
                print(loss.progress)
        asyncio.run(main())
    """
    assert run(url, code) == "nothing-seen"
