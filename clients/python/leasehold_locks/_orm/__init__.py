"""Warns of two mistakes with Django and SQLAlchemy: a release before the commit, and a write around a fence.

It watches only an ORM that the application has imported. The warnings are logged and not raised, because the
lock may protect something else than the data in question.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from types import FrameType
from typing import Any, NamedTuple

from .. import _native, _service

_ORMS = {"django.db.transaction": "django", "sqlalchemy.engine": "sqlalchemy"}
_LIBRARIES = {"leasehold_locks", "contextlib", "django", "sqlalchemy"}
_WRITE = re.compile(
    r"\s*(?:/\*.*?\*/\s*)?((?:INSERT|UPDATE|DELETE|REPLACE|MERGE)\s+(?:INTO |FROM )?\S+)", re.I
)

# The driver's connection of each open fence. A list is emptied at the end, which may be in another context.
_fences: ContextVar[tuple[list[object], ...]] = ContextVar("leasehold_locks.fences", default=())
_reported: set[str] = set()


class Lock(NamedTuple):
    """A request, and where the application has made it."""

    trace: _native.Trace
    name: str
    place: str

    def warn_if_released(self, orm: str) -> None:
        """Call this when a transaction commits that was open under the lock."""
        if self.trace.released:
            _warn_once(
                self.place,
                f"the lock `{self.name}` ({self.place}) was released before its transaction committed, so "
                "the next holder can read old rows and overwrite this work; commit inside the lock, or take "
                f"it with leasehold_locks.until_commit.{orm}()",
            )


def _warn_once(key: str, message: str) -> None:
    if key not in _reported:
        _reported.add(key)
        _service.warn(message)


@cache
def _watcher(orm: str) -> Any:
    return import_module(f"{__name__}._{orm}")


def _caller() -> str:
    frame: FrameType = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").partition(".")[0] in _LIBRARIES:
        frame = frame.f_back
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"


def watch_lock(name: str, place: str | None) -> _native.Trace | None:
    """Returns the trace for a request, to warn if its lock ends before a transaction under it commits."""
    if not (orms := sys.modules.keys() & _ORMS.keys()):
        return None
    place = place or _caller()
    if place in _reported:
        return None
    lock = Lock(_native.Trace(), name, place)
    for module in orms:
        _watcher(_ORMS[module]).watch_lock(lock)
    return lock.trace


@contextmanager
def watch_fence(connection: object) -> Iterator[None]:
    """Warns if an ORM writes through another connection than this one of a driver, or an outer fence's."""
    fence = [connection]
    _fences.set((*filter(None, _fences.get()), fence))
    with ExitStack() as stack:
        stack.callback(fence.clear)
        for module, orm in _ORMS.items():
            if module in sys.modules:
                stack.enter_context(_watcher(orm).watch_writes())
        yield


def is_write(statement: str) -> bool:
    return _WRITE.match(statement) is not None


def in_fence() -> bool:
    return any(_fences.get())


def check_write(statement: str, connection: object) -> None:
    """Call this for each statement of an ORM while `in_fence`."""
    if (write := _WRITE.match(statement)) and not any(connection in fence for fence in _fences.get()):
        _warn_once(
            write[1],
            f"`{write[1]}` ran inside a fence, but on another connection, so it is not fenced; fence the "
            "session or the database alias that it uses, or move it out of the block",
        )
