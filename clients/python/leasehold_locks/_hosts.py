"""Helpers that inspect and wrap the application's libraries, such as ORMs and database drivers.

`contained` keeps a failure of such code from reaching the application.
"""

import os
import re
import sys
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext
from functools import cache, wraps
from traceback import walk_tb
from typing import Any, ParamSpec, TypeVar

from . import _service, _system

P = ParamSpec("P")
R = TypeVar("R")

# The oldest release of each library whose methods are wrapped. Every later one is tried, because updates can
# be lost without the hooks.
_OLDEST = {"django": (3, 2), "sqlalchemy": (1, 4)}
_PQTRANS_INERROR = 3

_failed: set[str] = set()


@cache
def may_patch(library: str) -> bool:
    """Whether this library's classes may be wrapped."""
    values = (os.environ.get("LEASEHOLD_HOOKS") or "on").replace(" ", "").split(",")
    for value in set(values) - {"on", "off", "no-django", "no-sqlalchemy"}:
        _service.warn_once(
            f"LEASEHOLD_HOOKS is {value!r}, which counts as on; use on, off, no-django or no-sqlalchemy"
        )
    return "off" not in values and f"no-{library}" not in values


def has_unseen_orm() -> bool:
    return any(
        name in sys.modules and not may_patch(name.partition(".")[0]) for name in ("django.db", "sqlalchemy")
    )


def contained(feature: str) -> Callable[[Callable[P, R]], Callable[P, R | None]]:
    """Returns a decorator that keeps a function's exceptions from reaching the application.

    After the first exception it logs a warning, and all functions of this `feature` do nothing and return
    `None`. An exception from a signal handler still propagates.
    """

    def decorate(function: Callable[P, R]) -> Callable[P, R | None]:
        def call(*args: P.args, **kwargs: P.kwargs) -> R | None:
            try:
                return None if feature in _failed else function(*args, **kwargs)
            except Exception as error:
                if is_from_signal_handler(error):
                    raise
                _failed.add(feature)
                _service.warn_once(f"{feature} is switched off: {error!r}", feature)
                return None

        return call

    return decorate


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a signal handler raised `error`, as far as its traceback shows.

    A frame counts as a handler if it runs the current handler of a stop signal, or if it got its caller's
    frame as an argument, because Python passes the interrupted frame to a handler.
    """
    import signal

    handlers = (signal.getsignal(getattr(signal, name)) for name in _system.STOP_SIGNALS)
    codes, caller = [getattr(handler, "__code__", None) for handler in handlers], None
    for frame, _ in walk_tb(error.__traceback__):
        values: list[Any] = list(frame.f_locals.values()) if caller else []
        values += [value[-1] for value in values if type(value) is tuple and value]
        is_ours = frame.f_globals.get("__package__") == __package__
        if frame.f_code in codes or (not is_ours and any(value is caller for value in values)):
            return True
        caller = frame
    return False


class _Block:
    def __init__(self, steps: Generator[None]) -> None:
        self._steps = steps

    def __enter__(self) -> None:
        next(self._steps)

    def __exit__(self, _class: object, error: BaseException | None, traceback: Any) -> None:
        if error is None:
            return next(self._steps, None)
        try:
            self._steps.throw(error)
        except BaseException as raised:
            # A generator turns a `StopIteration` that is thrown into it into a `RuntimeError`. That still
            # counts as the original error.
            if raised is not error and not (isinstance(error, StopIteration) and raised.__cause__ is error):
                raise
            error.with_traceback(traceback)


def block(function: Callable[P, Generator[None]]) -> Callable[P, _Block]:
    """Like `contextlib.contextmanager`, but the block's exception is never suppressed.

    The standard decorator assigns to the exception's `__traceback__`, which fails if the exception is
    immutable, such as a frozen dataclass.
    """
    return lambda *args, **kwargs: _Block(function(*args, **kwargs))


def version(library: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", sys.modules[library].__version__)[:2]))


def require_supported(library: str) -> bool:
    """Raises an error for an ORM that is too old. Returns whether the library is an ORM."""
    if library in _OLDEST and version(library) < (oldest := _OLDEST[library]):
        raise RuntimeError(f"upgrade {library} to {oldest[0]}.{oldest[1]} or later")
    return library in _OLDEST


def require(cls: type, *names: str) -> None:
    """Raises an error unless a class has the private attributes that a hook will use later."""
    for name in names:
        getattr(cls, name)


def wrap(target: object, name: str, around: Callable[..., Any]) -> None:
    """Replaces the method `name` of `target` with one that calls `around(method, ...)`.

    Unlike adding an event listener, this is safe while another thread runs the method.
    """
    method = getattr(target, name)
    setattr(target, name, wraps(method)(lambda *args, **kwargs: around(method, *args, **kwargs)))


@block
def wrapped(instance: object, name: str, around: Callable[..., Any]) -> Generator[None]:
    """Wraps a method of one object, as `wrap` does, until the `with` block ends."""
    previous = getattr(instance, name)
    wrap(instance, name, around)
    try:
        yield
    finally:
        delattr(instance, name)
        if getattr(previous, "__self__", None) is not instance:
            setattr(instance, name, previous)


def current_task() -> Any:
    asyncio: Any = sys.modules.get("asyncio")
    return (
        asyncio.current_task() if hasattr(asyncio, "current_task") and asyncio._get_running_loop() else None
    )


def in_async_session() -> bool:
    """Whether the caller runs inside a method of SQLAlchemy's async session or connection."""
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and type(greenlet.getcurrent()).__name__ == "_AsyncIoGreenlet"


def committing() -> AbstractContextManager[None]:
    """Keeps a lost lock from cancelling the current asyncio task, if there is one, during a commit."""
    aio = sys.modules.get(f"{__package__}._asyncio") if current_task() else None
    return aio.committing() if aio else nullcontext()


def _status(driver: Any) -> int | None:
    return getattr(getattr(driver, "info", None), "transaction_status", None)


def in_transaction(driver: Any) -> bool | None:
    """Whether a driver's connection is in a transaction, without I/O.

    The result is `None` if the driver does not report that, as MySQL's drivers do not.
    """
    if (status := _status(driver)) is not None:
        return bool(status)
    if hasattr(driver, "is_in_transaction"):
        return bool(driver.is_in_transaction())
    return getattr(driver, "in_transaction", None)


def is_aborted(driver: Any) -> bool | None:
    """Whether an error has aborted a PostgreSQL transaction, so that COMMIT would roll it back.

    Only psycopg reports this. The result is `None` for other drivers.
    """
    return None if (status := _status(driver)) is None else status == _PQTRANS_INERROR


def autocommits(connection: Any) -> bool | None:
    """Whether the write that a connection of SQLAlchemy has just run was outside a transaction."""
    driver = getattr(connection.connection, "driver_connection", connection.connection)
    if (is_open := in_transaction(driver)) is not None:
        return not is_open
    if hasattr(driver, "get_autocommit"):
        return bool(driver.get_autocommit())
    try:
        return bool(connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection))
    except (AttributeError, NotImplementedError):
        return None


def sql_text(statement: Any, driver: object) -> str:
    if type(statement) is str:
        return statement
    if hasattr(statement, "interpolations"):
        # In psycopg's template strings, only the format `q` is SQL. The others are values and names.
        return "".join(
            part
            if isinstance(part, str)
            else sql_text(part.value, driver)
            if part.format_spec == "q"
            else " ? "
            for part in statement
        )
    if hasattr(statement, "as_string"):
        statement = statement.as_string(driver)
    return statement.decode(errors="replace") if isinstance(statement, bytes) else str(statement)


def test_blocks(connection: Any) -> int:
    """Counts the open `atomic` blocks of Django's `TestCase`, which never commit."""
    if hasattr(connection, "atomic_blocks"):
        return sum(block._from_testcase for block in connection.atomic_blocks)
    # Before Django 4.1, these blocks are not marked. A running `TestCase` turns `_ensure_durability` off, and
    # has two blocks: one for the class and one for the test.
    return 0 if sys.modules["django.db.transaction"].Atomic._ensure_durability else 2
