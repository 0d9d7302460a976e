"""Checks that detect application code which its lock may not protect. Locking works without them.

A check that is certain of a mistake may raise an error, and one that only suspects a mistake logs a warning.
With `LEASEHOLD_CHECKS=strict`, the suspicions that go through `_suspect` raise an error too. With `off`, no
check runs.

A check returns the exception for the application, and `_check` raises it. If a check itself raises, it counts
as broken and is switched off.
"""

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, MappingView, MutableSequence, Set, Sized
from contextlib import AsyncContextDecorator, ContextDecorator, contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from threading import get_ident
from traceback import walk_stack
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, ParamSpec
from weakref import WeakValueDictionary

from . import _containment, _drivers, _tasks
from ._service import warn_once

P = ParamSpec("P")

_CO_GENERATOR = 0x20
_LIBRARIES = {"contextlib", "django", "sqlalchemy"}
_WRITE = re.compile(
    r"\s*(?:/\*.*?\*/\s*)?((?:INSERT|UPDATE|DELETE|REPLACE|MERGE)\s+(?:INTO |FROM )?\S+)", re.I
)
# Methods of the objects that Celery, Dramatiq, Huey, Taskiq and Procrastinate make of a function.
_TASK_METHODS = ("apply_async", "send_with_options", "call_local", "kiq", "defer_async")

# One `[driver's connection, task]` list for each fence that is open in this context. A fence empties its list
# when it ends, so that copies of the context also see that it has ended.
fences: ContextVar[tuple[list[object], ...]] = ContextVar("leasehold_locks.fences", default=())
_jobs: WeakValueDictionary[object, Any] = WeakValueDictionary()


@cache
def mode() -> str:
    value = os.environ.get("LEASEHOLD_CHECKS") or "warn"
    if value in ("warn", "off", "strict"):
        return value
    warn_once(f"LEASEHOLD_CHECKS is {value!r}, which counts as warn; use warn, off or strict")
    return "warn"


def _check(function: Callable[P, Exception | None]) -> Callable[P, None]:
    contained = _containment.contained(f"the check `{function.__name__}`")(function)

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


def _is_ours(frame: Any) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(f"{__package__}.")


@_check
def decorator_order(function: Any, place: str) -> Exception | None:
    """Detects `@exclusive` above a task framework's decorator, whose calls bypass the lock."""
    import inspect

    def is_task(each: object) -> bool:
        return any(hasattr(each.__class__, method) for method in _TASK_METHODS)

    if not is_task(inspect.unwrap(function, stop=is_task)):
        return None
    return TypeError(
        f"{place} is above a task's decorator, whose calls bypass the lock; put it below that one"
    )


@_check
def collection_in_name(value: object, template: str) -> Exception | None:
    """Detects a collection in a lock's name template, which yields one name instead of a lock for each item.

    A tuple is accepted as a composite key. A list, set or map is refused. Another collection, such as a range
    or an array, may be meant as a composite key too, so that is only a suspicion.
    """
    cls: Any = type(value)
    has_own_text = cls.__str__ is not object.__str__ or cls.__format__ is not object.__format__
    is_collection = issubclass(cls, Sized) and issubclass(cls, Iterable) and not issubclass(cls, tuple)
    if not ((is_collection and not has_own_text) or (hasattr(cls, "ndim") and getattr(value, "ndim", False))):
        return None
    error = TypeError(
        f"a {cls.__name__} in {template!r} makes one name, which locks none of its items; lock each with "
        "locks.all(), or name the parts of a composite key, as in {key[0]}/{key[1]}"
    )
    return error if issubclass(cls, MutableSequence | Set | Mapping | MappingView) else _suspect(error)


@_check
def shared_job(engine: object, name: str, key: str, job: Any) -> Exception | None:
    """Detects two functions that are declared as the same job, so that only one runs for each occurrence.

    This is only a suspicion, because they may be two ways to start the same work.
    """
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
        # If the result is a generator or coroutine of the decorated function itself, none of the function's
        # body has run under the lock, so the mistake is certain.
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
def locate(lock: Any, place: str | None) -> None:
    frame = sys._getframe(1)
    while not place and frame.f_back and (_package(frame) in _LIBRARIES or _is_ours(frame)):
        frame = frame.f_back
    lock.place = place or f"{frame.f_code.co_filename}:{frame.f_lineno}"


@_check
def interleaved_generators(lock: Any, held: list[Any]) -> Exception | None:
    """Detects two generators that run in turn and share one reentrant lock.

    If the same line of code resumes both, that line may be a scheduler whose tasks are generators, and these
    tasks would not exclude each other. Generators that implement context managers or pytest fixtures are
    ignored, because they nest.
    """
    for frame, _ in walk_stack(sys._getframe(1)):
        if frame.f_code.co_flags & _CO_GENERATOR and frame.f_code.co_name != "<genexpr>":
            caller = frame.f_back
            if caller and _package(caller) not in ("contextlib", "_pytest"):
                lock.generator = id(frame), (id(caller.f_code), caller.f_lineno, get_ident())
    if not (own := lock.generator):
        return None
    first = next((other.generator for other in held if other.name == lock.name), None)
    if not first or first[0] == own[0] or first[1] != own[1]:
        return None
    message = (
        f"two generators that run in turn share the lock `{lock.name}` ({lock.place}), because they "
        "have one owner; if they are tasks, resume each in its own contextvars.Context, or leave "
        "reentrant out"
    )
    return _suspect(RuntimeError(message), f"generators at {lock.place}")


@_check
def uncommitted_argument(place: str, arguments: list[Any], is_job: bool) -> None:
    for value in arguments:
        # A closed connection may raise an error when it is asked for its transaction state.
        if (module := str(type(value).__module__)).startswith(("psycopg", "sqlite3", "asyncpg")):
            with suppress(Exception):
                # psycopg also begins a transaction for a read, so only its explicit blocks count.
                is_psycopg = module.startswith("psycopg")
                if value._num_transactions if is_psycopg else _drivers.in_transaction(value):
                    _report_open_transaction(place, is_job)


def _report_open_transaction(place: str, is_job: bool) -> None:
    effect = "the job counts as done even if that rolls back" if is_job else "its lock ends before the commit"
    warn_once(
        f"the function under {place} returned inside a transaction, so {effect}; begin and commit the "
        "transaction inside the function",
        key=place,
    )


@contextmanager
def in_fence(driver: object) -> Iterator[None]:
    fence = [driver, _tasks.current_task()]
    try:
        if mode() != "off":
            fences.set((*fences.get(), fence))
        yield
    finally:
        fence.clear()
        fences.set(tuple(filter(None, fences.get())))


@_check
def write_around_fence(sql: str, driver: object) -> None:
    """Warns about a write that runs inside a fenced block, but on a connection that is not fenced.

    Writes of other asyncio tasks are ignored, because a task that the block has started may do unrelated
    work.
    """
    around = [fence for fence in map(tuple, fences.get()) if fence]
    if not around or not (write := _WRITE.match(sql)):
        return
    drivers, tasks = zip(*around, strict=True)
    if driver not in drivers and _tasks.current_task() in (None, *tasks):
        warn_once(
            f"`{write[1]}` ran inside a fence, but on another connection, so it is not fenced; fence the "
            "session or the database alias that it uses, or move it out of the block",
        )


@_check
def late_task(refusal: Exception) -> Exception | None:
    """Reports a task that uses a fence's connection after the fenced block has ended.

    This is only a suspicion, because the task may do unrelated work.
    """
    return _suspect(refusal)
