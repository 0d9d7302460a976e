"""A guess warns, or is refused under `strict`, and the nearest correct program gets neither."""

import asyncio
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import nullcontext
from io import BytesIO
from threading import get_ident
from typing import Any

import pytest
import redis.asyncio
from fastapi.responses import StreamingResponse
from sqlalchemy import text
from sqlalchemy.orm import Query
from support import run

import leasehold_locks as lh

pytestmark = [pytest.mark.versions, pytest.mark.old_sqlalchemy]


class CeleryTask:
    def __call__(self, number: int) -> int:
        return -number

    apply_async = __call__


def echo(value: object) -> object:
    return value


def sell(ids: list[int]) -> None: ...


def rows(locks: lh.Client) -> Iterator[int]:
    with locks.mutex("m", reentrant=True).lock(0) as guard:
        yield guard.token


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.message for record in caplog.records if record.thread == get_ident()]


GUESSES = {
    "a range in": lambda locks: locks.exclusive("{value}")(echo)(range(2)),
    "returned a generator": lambda locks: locks.exclusive("m")(echo)(n for n in [1]),
    "after its lock": lambda locks: asyncio.run(locks.exclusive("m")(asyncio.sleep)(0, rows(locks))),
    "declared for both": lambda locks: [locks.exclusive("j", once_for="k")(work) for work in (echo, sell)],
    "two generators": lambda locks: [next(task) for task in (rows(locks), rows(locks))],
}


@pytest.mark.parametrize("words", GUESSES)
def test_only_strict_refuses_a_guess(mode: str, words: str, caplog: pytest.LogCaptureFixture) -> None:
    refusal = pytest.raises((TypeError, ValueError, RuntimeError), match=words)
    with lh.connect("memory:") as locks, refusal if mode == "strict" else nullcontext():
        for _ in range(2):
            GUESSES[words](locks)
    assert [words in message for message in logged(caplog)] == [True] * (mode == "warn")


@pytest.mark.parametrize("create", [Future, lambda: Query(text("1"))])
def test_unfinished_results_only_warn(
    mode: str, create: Callable[[], Any], caplog: pytest.LogCaptureFixture
) -> None:
    assert lh.connect("memory:").exclusive("m")(echo)(result := create()) is result
    assert ("remaining work" in caplog.text) == (mode != "off")


@pytest.mark.usefixtures("mode")
def test_the_nearest_correct_programs_are_left_alone(
    locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    (done := Future()).set_result(1)
    for result in (
        done,
        iter([1]),
        zip([1], [2], strict=True),
        redis.asyncio.Redis(),
        StreamingResponse(BytesIO()),
    ):
        assert locks.exclusive("m")(echo)(result) is result
    assert locks.exclusive("{value}")(echo)((1, 2)) == (1, 2)
    assert locks.exclusive("{value[0]}")(echo)([1]) == [1]
    assert locks.exclusive("m")(lambda: CeleryTask()(-1))() == 1
    jobs = [locks.exclusive("j", once_for=work.__name__)(work) for work in (echo, echo, abs)]
    assert [job(1) for job in jobs] == [1, None, 1]
    for token in rows(locks):
        for _ in range(2):
            assert list(rows(locks)) == [token]
    assert logged(caplog) == []


@pytest.fixture
def outer_fixture(mode: str, locks: lh.Client) -> Iterator[int]:
    yield from rows(locks)


@pytest.fixture
def inner_fixture(outer_fixture: int, locks: lh.Client) -> Iterator[int]:
    yield from rows(locks)


def test_fixtures_reenter(outer_fixture: int, inner_fixture: int) -> None:
    assert inner_fixture == outer_fixture


def test_an_unknown_mode_warns(
    locks: lh.Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("LEASEHOLD_CHECKS", "no")
    GUESSES["a range in"](locks)
    first, second = logged(caplog)
    assert "use warn, off or strict" in first
    assert "a range in" in second


def test_a_check_that_fails_switches_itself_off(locks: lh.Client, caplog: pytest.LogCaptureFixture) -> None:
    def time_limit(*_: object) -> None:
        raise TimeoutError

    work, future = locks.exclusive("m")(echo), Future()
    future.done = lambda: signal.raise_signal(signal.SIGFPE)
    previous = signal.signal(signal.SIGFPE, time_limit)
    with pytest.raises(TimeoutError):
        work(future)
    signal.signal(signal.SIGFPE, previous)

    future.done = None
    assert work(future) is work(future) is future
    [message] = logged(caplog)
    assert "`lazy_result` is switched off" in message
    lh._containment._failed.clear()


@pytest.mark.parametrize("is_too_old", [True, False])
def test_locks_work_beside_a_library_that_is_not_followed(
    url: str, monkeypatch: pytest.MonkeyPatch, is_too_old: bool
) -> None:
    monkeypatch.setenv("LEASEHOLD_HOOKS", "on" if is_too_old else "no-sqlalchemy")
    change = 'sqlalchemy.__version__ = "1.3"' if is_too_old else "del sqlalchemy.engine.Connection"
    code = """
        for _ in range(2):
            locks.exclusive("m")(print)("locked")
    """
    *warnings, first, second = run(
        url, code, before=f"import sys, sqlalchemy; sys.stderr = sys.stdout; {change}"
    ).splitlines()
    assert ["sqlalchemy is not followed" in each for each in warnings] == [True] * is_too_old
    assert first == second == "locked"


def test_a_hook_that_fails_refuses_the_locks_that_could_be_kept(url: str) -> None:
    code = """
        for lock in locks.mutex("m", ends_with_block=True).lock(), locks.rwlock("r").read():
            with lock, locks.semaphore("s", 1).lock():
                print("locked")
        try:
            locks.mutex("m").acquire()
        except RuntimeError as error:
            print(error)
    """
    *locked, refusal = run(
        url, code, before="import sqlalchemy.orm; del sqlalchemy.orm.Session._flush"
    ).splitlines()
    assert locked == ["locked"] * 2
    assert all(words in refusal for words in ("ends_with_block=True", "LEASEHOLD_HOOKS=no-sqlalchemy"))


def test_a_later_major_version_keeps_the_lock(url: str) -> None:
    code = """
        with sqlalchemy.create_engine("sqlite://").begin() as connection:
            connection.exec_driver_sql("CREATE TABLE stock (quantity int)")
            with locks.mutex("m").lock():
                connection.exec_driver_sql("INSERT INTO stock VALUES (1)")
            print(locks.mutex("m").locked())
    """
    assert run(url, code, before='import sqlalchemy; sqlalchemy.__version__ = "9.0"').split() == ["True"]


def test_the_first_lock_leaves_running_listeners_alone(url: str) -> None:
    code = """
        import sqlalchemy as sa, sqlalchemy.orm
        def first_lock(*_):
            locks.exclusive("j", record=True)(print)("locked")
        sa.event.listen(sa.orm.Session, "after_begin", first_lock)
        with sa.orm.Session(engine := sa.create_engine("sqlite://")) as session:
            print(session.scalar(sa.text("SELECT 1")), engine._has_events)
    """
    assert run(url, code).split() == ["locked", "1", "False"]
