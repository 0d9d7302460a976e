"""Bad arguments raise `TypeError` or `ValueError` with the remedy, and secrets stay hidden."""

import math
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any

import pytest
from support import in_loop

import leasehold_locks as lh

LOCKS = lh.connect("memory:")

TIMES: dict[str, Callable[[Any], object]] = {
    "ttl": lambda value: lh.connect("memory:", ttl=value),
    "at_least": lambda value: LOCKS.mutex("m", at_least=value),
    "at_most": lambda value: LOCKS.aio.rwlock("m", at_most=value),
    "timeout": lambda value: LOCKS.mutex("m").lock(value),
    "grace": lambda value: LOCKS.election("e", grace=value),
    "once_per": lambda value: LOCKS.exclusive("j", once_per=value),
}


@pytest.mark.parametrize("argument", TIMES)
def test_bad_times(argument: str) -> None:
    for value in [math.nan, math.inf, -1, 1e300, 10**400, timedelta.max, timedelta(seconds=-1)]:
        with pytest.raises(ValueError, match=f"^{argument} must be .* at most 100 years"):
            TIMES[argument](value)
    for value in [True, "5", b"5", [5], 1j]:
        with pytest.raises(TypeError, match=rf"^{argument} must be seconds, such as 2\.5, or a timedelta"):
            TIMES[argument](value)


@pytest.mark.parametrize("timeout", [-0.0, 1e-300, Decimal("30.5"), Fraction(61, 2), timedelta(days=36500)])
def test_unusual_timeouts(timeout: Any) -> None:
    with LOCKS.mutex("m").lock(timeout) as guard:
        assert guard.valid


@pytest.mark.parametrize(
    ("call", "error", "words"),
    [
        (lambda: LOCKS.mutex(""), ValueError, "give it 1 to 255 bytes"),
        (lambda: LOCKS.mutex("é" * 128), ValueError, "shorten it"),
        (lambda: LOCKS.mutex("a\0b"), ValueError, "use printable characters"),
        (lambda: LOCKS.mutex("\ud800"), ValueError, "lone surrogate"),
        (lambda: LOCKS.mutex(b"m"), TypeError, "decode it"),
        (lambda: LOCKS.mutex(42), TypeError, "convert it with str"),
        (lambda: LOCKS.mutex("m", timeout=5), TypeError, "the wait is the `timeout` of lock"),
        (lambda: LOCKS.mutex("m", ttl=0), ValueError, "more than 0"),
        (lambda: LOCKS.mutex("m", ttl=1e-9).acquire(), ValueError, "outside what the engine"),
        (lambda: LOCKS.mutex("m", payload="x" * 1025).acquire(), ValueError, "limit of 1024"),
        (lambda: LOCKS.mutex("m", fenced="no"), TypeError, "True or False"),
        (lambda: LOCKS.mutex("m").acquire(False), TypeError, "use 0 not to wait"),
        (lambda: LOCKS.semaphore("s", 0), ValueError, "use 1 to"),
        (lambda: LOCKS.semaphore("s", 10**5000), ValueError, "use 1 to"),
        (lambda: LOCKS.semaphore("s", 2.0), TypeError, "must be an int"),
        (lambda: LOCKS.semaphore("s", True), TypeError, "must be an int"),
        (lambda: LOCKS.semaphore("s", 2).lock(permits=3), ValueError, "use 1 to 2"),
        (lambda: LOCKS.all("ab"), TypeError, "must be a list"),
        (lambda: LOCKS.all([]), ValueError, "at least one"),
        (lambda: LOCKS.all(["a", "a"]), ValueError, "name each once"),
        (lambda: LOCKS.election("e").campaign(None), TypeError, "address must be a str"),
        (lambda: LOCKS.election("e", ttl=2, grace=2).campaign("a").__enter__(), ValueError, "use at most 1s"),
        (lambda: LOCKS.election("e").next_leader(-1), ValueError, "use 1 to"),
        (lambda: LOCKS.inspect(None), TypeError, "prefix must be a str"),
        (lambda: lh.connect(None), TypeError, "url must be a str"),
        (lambda: lh.connect(lambda: None).inspect(), TypeError, "must return a str"),
        (lambda: lh.connect("rediz://host"), ValueError, "redis"),
        (lambda: lh.connect("memory:", credentials="secret"), TypeError, "must be a function"),
        (lambda: lh.connect("memory:", require="speed"), ValueError, "'correctness'"),
    ],
)
def test_bad_arguments(call: Callable[[], object], error: type[Exception], words: str) -> None:
    with pytest.raises(error, match=words):
        call()


@in_loop
async def test_the_wrong_kind_of_with() -> None:
    with pytest.raises(TypeError, match=r"add \.lock\(\)"), LOCKS.mutex("m"):
        pass
    with pytest.raises(TypeError, match="write `async with`"), LOCKS.aio.mutex("m").lock():
        pass
    with pytest.raises(TypeError, match=r"locks\.aio"):
        async with LOCKS.mutex("m").lock():
            pass


def test_no_password_is_shown() -> None:
    for url in ["redis://:hunter2@host", "postgres://u:hunter2@host/d", "host=h password=hunter2"]:
        locks = lh.connect(url)
        assert "hunter2" not in repr([locks, locks.aio, locks.mutex("m"), vars(locks)])
    for url in [
        "redis://:hunter2@host:x",
        "rediz://:hunter2@host",
        "u:hunter2@host",
        "redis://:hunter2\ud800@h",
    ]:
        with pytest.raises(ValueError) as error:  # noqa: PT011
            lh.connect(url)
        assert "hunter2" not in repr(error.value)
