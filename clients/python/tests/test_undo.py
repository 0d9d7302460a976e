"""An exception between a grant and its caller's receiving the guard undoes the acquisition."""

import asyncio  # noqa: F401  # The statements in WAYS use it.
import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import wraps
from itertools import count
from typing import Any

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from support import claims, eventually, is_free, run

import leasehold_locks as lh


class Interrupt(BaseException):
    pass


@contextmanager
def interrupting(step: int, is_armed: Callable[[], object]) -> Iterator[None]:
    """Raises `Interrupt` at the `step`th place at which Python may run a signal handler in the package.

    Those are the start of a function, and the return of a native one.
    """
    steps = count()

    def profile(frame: Any, kind: str, argument: object) -> None:
        # The traceback would keep this method and its request alive, which a signal handler does not.
        del argument
        is_ours = frame.f_globals.get("__name__", "").startswith("leasehold_locks")
        if kind in ("call", "c_return") and is_ours and is_armed() and next(steps) == step:
            raise Interrupt

    # An earlier interrupt can leave a suspended generator in a cycle. Its finalizer would receive this one,
    # and cannot raise it.
    gc.disable()
    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)
        gc.enable()


def in_own_context(test: Callable[..., None]) -> Callable[..., None]:
    """Keeps a `current_guard` that an interrupt has left set from reaching later tests."""
    return wraps(test)(lambda **arguments: Context().run(test, **arguments))


def enter(manager: Any, received: Callable[..., None]) -> None:
    with manager as guard:
        received(guard)


async def enter_async(manager: Any, received: Callable[..., None]) -> None:
    async with manager as guard:
        received(guard)


async def take(awaitable: Any, received: Callable[..., None]) -> None:
    received(await awaitable)


def in_transaction(lock: Any, received: Callable[..., None]) -> None:
    with Session(create_engine("sqlite://")) as session:
        received(lh.until_commit.sqlalchemy(lock, session))


def coroutine(function: Callable[[], None]) -> Callable[[], Any]:
    async def call() -> None:
        function()

    return call


HANDLES = {
    "mutex": ("mutex('m', at_least=600)", "lock()", "acquire()"),
    "reader": ("rwlock('m', at_least=600)", "read()", "acquire_read()"),
    "writer": ("rwlock('m', at_least=600)", "write()", "acquire_write()"),
    "semaphore": ("semaphore('m', 2, at_least=600)", "lock()", "acquire()"),
    "pool": ("pool('m', [1], at_least=600)", "lock()", "acquire()"),
    "all": ("all(['m', 'n'], at_least=600)", "lock()", "acquire()"),
}
WAYS = [
    way
    for handle, lock, acquire in HANDLES.values()
    for way in (
        f"enter(locks.{handle}.{lock}, received)",
        f"received(locks.{handle}.{acquire})",
        f"asyncio.run(enter_async(locks.aio.{handle}.{lock}, received))",
        f"asyncio.run(take(locks.aio.{handle}.{acquire}, received))",
    )
] + [
    "locks.exclusive('m', at_least=600, once_for='day', at_most_once=True)(received)()",
    "asyncio.run(locks.exclusive('m', at_least=600, once_for='day', attempts=1)(coroutine(received))())",
    "asyncio.run(enter_async(locks.aio.election('m').campaign('a:80'), received))",
    "received(locks.mutex('m').reserve(600))",
    "asyncio.run(take(locks.aio.mutex('m').reserve(600), received))",
    "received(locks.pool('m', [1]).reserve(600, timeout=None))",
    "asyncio.run(take(locks.aio.semaphore('m', 2).reserve(600, timeout=600), received))",
    "in_transaction(locks.mutex('m', at_least=600).lock(), received)",
]


@pytest.mark.parametrize("way", WAYS)
@in_own_context
def test_an_interrupt_at_any_place_leaves_no_claim_and_no_run(way: str) -> None:
    # An interrupt that comes earlier would only repeat the tests of cancelled waits.
    def is_armed() -> bool:
        return not guards and bool(claims(locks))

    def received(guard: object = None) -> None:
        guards.append(guard)

    guards: list[object] = []
    with lh.connect("memory:") as locks:
        for step in count():
            try:
                with interrupting(step, is_armed):
                    eval(way, globals(), {"locks": locks, "received": received})
            except Interrupt as interrupt:
                # The traceback keeps its frames alive, as it does in a debugger or a log.
                kept = interrupt
                eventually(lambda: not claims(locks))
                assert locks.history("m") == []
            else:
                break
        assert guards
        assert "election" in way or (kept and claims(locks))
        for guard in guards:
            if hasattr(guard, "_hold"):
                guard._hold.release()


@pytest.mark.parametrize(
    "way",
    [
        "received(locks.mutex('m', reentrant=True).acquire())",
        "locks.exclusive('m', reentrant=True)(received)()",
    ],
)
@in_own_context
def test_an_interrupted_reentry_leaves_the_outer_hold(way: str, locks: lh.Client, other: lh.Client) -> None:
    guards: list[Any] = []
    names = {"locks": locks, "received": lambda guard=None: guards.append(guard)}
    with locks.mutex("m").lock() as outer:
        for step in count():
            try:
                with interrupting(step, lambda: not guards):
                    eval(way, names)
                break
            except Interrupt:
                assert outer.valid
        assert not is_free(other.mutex("m"))
        if guards[0]:
            guards[0].release()
    assert is_free(other.mutex("m"))


def test_a_signal_that_arrives_with_the_grant_leaves_no_minimum_hold() -> None:
    code = """
        import random
        from support import eventually
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        locks.inspect()
        for number in range(300):
            guards, guard = [], None
            try:
                signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, 1e-3))
                while True:
                    guard = None
                    guard = locks.mutex(f"{number}/{len(guards)}", at_least=600).acquire()
                    guards += [guard]
            except KeyboardInterrupt:
                guards += [guard] if guard else []
                received = {guard.name for guard in guards}
                eventually(lambda: all(queue.name in received for queue in locks.inspect(f"{number}/")))
                for guard in guards:
                    guard.release()
        print("done")
    """
    assert run("memory:", code) == "done"


def test_an_error_of_the_function_keeps_the_minimum_hold_and_the_run(locks: lh.Client) -> None:
    with pytest.raises(ZeroDivisionError):
        locks.exclusive("m", at_least=600, once_for="day")(lambda: 1 / 0)()
    assert [each.end for each in locks.history("m")] == ["failed"]
    assert locks.mutex("m").locked()


def test_a_failed_flush_undoes_until_commit_unless_it_has_received_the_guard(locks: lh.Client) -> None:
    def lock(name: str) -> lh.Guard:
        return lh.until_commit.sqlalchemy(locks.mutex(name, at_least=600).lock(), session)

    def fail(name: str, during: Callable[[], object]) -> None:
        def flush() -> None:
            del session.flush
            during()
            raise Interrupt

        session.flush = flush
        with pytest.raises(Interrupt):
            lock(name)

    with Session(create_engine("sqlite://")) as session, session.begin():
        fail("undone", lambda: None)
        eventually(lambda: not claims(locks))
        fail("received", lambda: lock("received"))
        assert lock("undone").valid
        assert lock("received").valid
