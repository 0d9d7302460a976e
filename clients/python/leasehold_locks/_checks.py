"""All checks for code that its lock may not protect. No lock depends on them.

A fact may refuse, and a guess only warns. `LEASEHOLD_CHECKS=strict` also refuses the guesses that use
`_suspect`, and `off` runs nothing here. A check returns its refusal, because one that raises has failed.
"""

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sized
from contextlib import AsyncContextDecorator, ContextDecorator, contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from threading import get_ident
from traceback import walk_stack
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, ParamSpec
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

from . import _hosts
from ._service import warn_once

if TYPE_CHECKING:
    from ._commits import Lock, Transaction

P = ParamSpec("P")

_CO_GENERATOR = 0x20
_LIBRARIES = {"leasehold_locks", "contextlib", "django", "sqlalchemy"}
_TABLES = re.compile(r"\b(?:FROM|JOIN)\s+(\S+)", re.I)
_QUOTES = '"`;,)'
# Methods of the objects that Celery, Dramatiq and Huey make of a function.
_TASK_METHODS = ("apply_async", "send_with_options", "call_local")

# The driver's connection and the task of each open fence. A list is emptied at the end, for copied contexts.
fences: ContextVar[tuple[list[object], ...]] = ContextVar("leasehold_locks.fences", default=())
_jobs: WeakValueDictionary[object, Any] = WeakValueDictionary()
# The lock under which a transaction has last read each table, and those whose tables it has then changed.
_reads: "WeakKeyDictionary[Transaction, tuple[dict[str, Lock], set[Lock]]]" = WeakKeyDictionary()


class Notes:
    """What the checks know about one request."""

    place = ""
    has_committed = False
    # The generator that made it, and the line that resumed that.
    generator: tuple[int, object] | None = None
    # Under a job: the transactions that have written, and the sessions that were used.
    work: "WeakSet[Any] | None" = None


@cache
def mode() -> str:
    value = os.environ.get("LEASEHOLD_CHECKS") or "warn"
    if value in ("warn", "off", "strict"):
        return value
    warn_once(f"LEASEHOLD_CHECKS is {value!r}, which counts as warn; use warn, off or strict")
    return "warn"


def _check(function: Callable[P, Exception | None]) -> Callable[P, None]:
    contained = _hosts.contained(f"the check `{function.__name__}`")(function)

    def check(*args: P.args, **kwargs: P.kwargs) -> None:
        if mode() != "off" and (refusal := contained(*args, **kwargs)):
            raise refusal

    return check


def _suspect(refusal: Exception, key: str | None = None) -> Exception | None:
    if mode() == "strict":
        return refusal
    warn_once(str(refusal), key)
    return None


def _package(frame: Any) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


@_check
def decorator_order(function: object, place: str) -> Exception | None:
    """The caller may also wrap a task on purpose, for a direct call."""
    if not any(hasattr(function.__class__, method) for method in _TASK_METHODS):
        return None
    return _suspect(
        TypeError(
            f"{place} is above a framework's decorator, whose calls bypass the lock; put it below that one"
        )
    )


@_check
def collection_in_name(cls: Any, template: str, value: object = None) -> Exception | None:
    """A tuple is a composite key, and another collection may be one."""
    has_own_text = cls.__str__ is not object.__str__ or cls.__format__ is not object.__format__
    is_collection = issubclass(cls, Sized) and issubclass(cls, Iterable) and not issubclass(cls, tuple)
    if not ((is_collection and not has_own_text) or (hasattr(cls, "ndim") and getattr(value, "ndim", False))):
        return None
    message = (
        f"a {cls.__name__} in {template!r} makes one name, which locks none of its items; lock each with "
        "locks.all(), or name the parts of a composite key, as in {key[0]}/{key[1]}"
    )
    return _suspect(TypeError(message))


@_check
def shared_job(engine: object, name: str, key: str, job: Any) -> Exception | None:
    """Two functions for the same occurrences may be two ways to start the same work."""
    first, second = _jobs.setdefault((engine, name, key), job).description, job.description
    is_local = first.rpartition("<locals>")[0] != second.rpartition("<locals>")[0]
    if first == second or is_local or "<lambda>" in first + second:
        return None
    message = (
        f"the job {name!r} is declared for both {first} and {second}, so only one of them would run for each "
        "occurrence; give each its own name"
    )
    return _suspect(ValueError(message))


@_check
def lazy_result(result: Any, function: Any, place: str, is_awaited: bool) -> Exception | None:
    cls = type(result)
    is_manager = issubclass(cls, ContextDecorator | AsyncContextDecorator) and cls.__module__ == "contextlib"
    if is_manager or cls in (CoroutineType, GeneratorType, AsyncGeneratorType):
        import inspect

        error = TypeError(
            f"the function under {place} returned a {'context manager' if is_manager else cls.__name__}, "
            "which runs after its lock is released; put @exclusive directly on the `async def`, return a "
            "list, or use `with` inside"
        )
        # If the result is the function's own body, none of that has run under the lock.
        body = getattr(result, "gen", result)
        codes = [getattr(body, name) for name in ("gi_code", "ag_code", "cr_code") if hasattr(body, name)]
        is_body = getattr(inspect.unwrap(function), "__code__", None) in codes
        refusal = error if is_body or (cls is CoroutineType and not is_awaited) else _suspect(error)
        if refusal and cls is CoroutineType:
            result.close()
        return refusal
    is_future = hasattr(cls, "add_done_callback") and hasattr(cls, "done")
    is_query = any(
        base.__name__ in ("QuerySet", "Query") and base.__module__.startswith(("django.", "sqlalchemy."))
        for base in cls.__mro__
    )
    if (is_future and not result.done()) or (is_query and getattr(result, "_result_cache", None) is None):
        warn_once(
            f"the function under {place} returned a {cls.__name__}, whose remaining work runs after the "
            "lock is released; wait for it or read it inside the function"
        )
    return None


@_check
def locate(lock: "Lock", place: str | None) -> None:
    frame = sys._getframe(1)
    while not place and frame.f_back and _package(frame) in _LIBRARIES:
        frame = frame.f_back
    lock.place = place or f"{frame.f_code.co_filename}:{frame.f_lineno}"


@_check
def interleaved_generators(lock: "Lock", held: "list[Lock]") -> Exception | None:
    """A line that resumes two generators in turn may be a scheduler. Context managers and fixtures nest."""
    for frame, _ in walk_stack(sys._getframe(1)):
        if frame.f_code.co_flags & _CO_GENERATOR and frame.f_code.co_name != "<genexpr>":
            caller = frame.f_back
            if caller and _package(caller) not in ("contextlib", "_pytest"):
                lock.generator = id(frame), (id(caller.f_code), caller.f_lineno, get_ident())
    if not (own := lock.generator):
        return None
    # The first one is the holder. A re-entry counts as held for as long as that is.
    first = next((other.generator for other in held if other.name == lock.name), None)
    if not first or first[0] == own[0] or first[1] != own[1]:
        return None
    message = (
        f"two generators that run in turn share the lock `{lock.name}` ({lock.place}), because they have one "
        "owner; if they are tasks, resume each in its own contextvars.Context, or leave reentrant out"
    )
    return _suspect(RuntimeError(message), f"generators at {lock.place}")


@_check
def note_read(transaction: "Transaction", statement: str, held: "list[Lock]") -> None:
    # A read after the commit, such as a refresh, prepares no write.
    if held and not held[-1].has_committed:
        tables, _ = _reads.setdefault(transaction, ({}, set()))
        tables.update((table.strip(_QUOTES), held[-1]) for table in _TABLES.findall(statement))


@_check
def note_write(transaction: "Transaction", table: str, held: "list[Lock]") -> None:
    _note_work(transaction, held)
    # A session sends its changes at the commit, which may follow the release.
    tables, changed = _reads.get(transaction, ({}, set()))
    if lock := tables.get(table.strip(_QUOTES)):
        changed.add(lock)


def _note_work(work: object, held: "list[Lock]") -> None:
    for lock in held:
        if lock.work is not None:
            lock.work.add(work)


@_check
def early_release(transaction: "Transaction", orm: str) -> None:
    for lock in transaction.locks() | _reads.pop(transaction, ({}, set()))[1]:
        lock.has_committed = True
        if lock.trace.released:
            warn_once(
                f"the lock `{lock.name}` ({lock.place}) was released before its transaction committed, so "
                "the next holder can read old rows and overwrite this work; commit inside the lock, or take "
                f"it with leasehold_locks.until_commit.{orm}()",
                key=lock.place,
            )


@_check
def note_job(held: "Callable[[], list[Lock]]") -> None:
    for lock in held()[-1:]:
        lock.work = WeakSet()
        if "sqlalchemy.orm" in sys.modules and _hosts.may_patch():
            _watch_sessions(held)


@cache
@_check
def _watch_sessions(held: "Callable[[], list[Lock]]") -> None:
    """A session's unsent changes show in no statement."""
    from sqlalchemy.orm import Session

    note = _check(_note_work)

    def use(method: Callable[..., Any], session: Session, /, *args: Any, **kwargs: Any) -> Any:
        if locks := held():
            note(session, locks)
        return method(session, *args, **kwargs)

    _hosts.require_known("sqlalchemy")
    for name in "add", "get_bind":
        _hosts.wrap(Session, name, use)


@_check
def uncommitted_job(place: str, held: "list[Lock]") -> None:
    if any(fences.get()) or any(
        (work.new or work.deleted or any(map(work.is_modified, work.dirty)))
        if hasattr(work, "dirty")
        else lock in work.locks()
        for lock in held
        if lock.place == place
        for work in lock.work or ()
    ):
        _report_open_transaction(place, is_job=True)


@_check
def uncommitted_argument(place: str, arguments: list[Any], is_job: bool) -> None:
    for value in arguments:
        # A connection that has been closed may refuse the question.
        if (module := str(type(value).__module__)).startswith(("psycopg", "sqlite3", "asyncpg")):
            with suppress(Exception):
                # psycopg also begins a transaction for a read, so only its explicit blocks count.
                if value._num_transactions if module.startswith("psycopg") else _hosts.in_transaction(value):
                    _report_open_transaction(place, is_job)


def _report_open_transaction(place: str, is_job: bool) -> None:
    effect = "the job counts as done even if that rolls back" if is_job else "its lock ends before the commit"
    warn_once(
        f"the function under {place} returned inside a transaction, so {effect}; begin and commit the "
        "transaction inside the function",
        key=place,
    )


@contextmanager
def in_fence(driver: object, watch_orms: Callable[[], object]) -> Iterator[None]:
    fence = [driver, _hosts.current_task()]
    try:
        if mode() != "off":
            watch_orms()
            fences.set((*fences.get(), fence))
        yield
    finally:
        fence.clear()
        fences.set(tuple(filter(None, fences.get())))


@_check
def write_around_fence(write: str, driver: object) -> None:
    """A task that the block has started may have work of its own."""
    if not (around := [fence for fence in map(tuple, fences.get()) if fence]):
        return
    drivers, tasks = zip(*around, strict=True)
    if driver not in drivers and _hosts.current_task() in (None, *tasks):
        warn_once(
            f"`{write}` ran inside a fence, but on another connection, so it is not fenced; fence the "
            "session or the database alias that it uses, or move it out of the block",
        )


@_check
def late_task(refusal: Exception) -> Exception | None:
    """A task that uses a fence's connection after the block may have work of its own."""
    return _suspect(refusal)
