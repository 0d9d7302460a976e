"""Finds uses of `Client.exclusive` whose work would not run under the lock, or not at all."""

import linecache
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import partial
from io import IOBase
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any
from weakref import WeakValueDictionary

from . import _service

# Methods of the objects that Celery, Dramatiq and Huey make of a function.
_TASK_METHODS = ("apply_async", "send_with_options", "call_local")
# Decorators that register a function and return it unchanged, which only the source shows.
_REGISTERS = re.compile(
    r"""\s*@(?!click\.)(\w+\.\w+\(\s*["']/|receiver\(|[\w.]+\.(route|scheduled_job|task|command|connect)\b)"""
)

_jobs: WeakValueDictionary[object, Callable[..., Any]] = WeakValueDictionary()


def check_order(function: object, caller: FrameType, place: str) -> None:
    """Reports a decorator below ours, whose framework has kept the function without its lock."""
    problem = f"{place} is above a framework's decorator, whose calls bypass the lock; put it below that one"
    lines = linecache.getlines(caller.f_code.co_filename)[caller.f_lineno - 1 :]
    is_decorator = bool(lines) and lines[0].lstrip().startswith("@")
    if any(hasattr(function.__class__, method) for method in _TASK_METHODS):
        # Without `@`, the caller may wrap a task for one direct call.
        if is_decorator:
            raise TypeError(problem)
        _service.warn_once(problem)
    for line in lines if is_decorator else ():
        if line.lstrip().startswith(("def ", "async def ")):
            return
        if _REGISTERS.match(line):
            _service.warn_once(problem)


def check_result(result: Any, place: str) -> Any:
    """Refuses a result whose work has yet to start, and warns of one that may have work left."""
    cls = type(result)
    if cls is CoroutineType:
        result.close()
    is_manager = issubclass(cls, ContextDecorator | AsyncContextDecorator) and cls.__module__ == "contextlib"
    if is_manager or cls in (CoroutineType, GeneratorType, AsyncGeneratorType):
        raise TypeError(
            f"the function returned a {'context manager' if is_manager else cls.__name__}, which would run "
            "after its lock is released; put @exclusive directly on the `async def`, return a list, or use "
            "`with` inside"
        )
    if _may_be_lazy(result, cls):
        _service.warn_once(
            f"the function under {place} returned a {cls.__name__}, whose remaining work runs after the "
            "lock is released; wait for it or read it inside the function"
        )
    return result


def _may_be_lazy(result: Any, cls: type) -> bool:
    if hasattr(cls, "add_done_callback") and hasattr(cls, "done"):
        return not result.done()
    if issubclass(cls, Iterator | AsyncIterator | Awaitable):
        return not (issubclass(cls, IOBase) or hasattr(cls, "__length_hint__"))
    names = {base.__name__ for base in cls.__mro__}
    is_query = names & {"QuerySet", "Query"} and getattr(result, "_result_cache", None) is None
    return bool(
        is_query or (names & {"StreamingResponse", "StreamingHttpResponse"} and "FileResponse" not in names)
    )


def describe(function: Any) -> str:
    """Names the work of a callable, in the same way after a reload of its module."""
    import inspect

    while isinstance(function := inspect.unwrap(function), partial):
        function = function.func
    # A notebook's cells have different file names, but one module.
    file = getattr(function, "__globals__", {}).get("__file__") or getattr(function, "__module__", None)
    name = getattr(function, "__qualname__", type(function).__qualname__)
    line = f":{function.__code__.co_firstlineno}" if name.endswith("<lambda>") else ""
    return f"{name} ({file}{line})"


def declare_job(engine: object, name: str, key: str, function: Callable[..., Any]) -> None:
    """Refuses a second function for the same occurrences of a job."""
    same = _jobs.setdefault((engine, name, key), function)
    # Keys from parameters of different names may never be equal.
    similar = _jobs.setdefault((engine, name, re.sub(r"\{\w+", "{", key)), function)
    first, second = describe(similar if same is function else same), describe(function)
    if first == second:
        return
    message = (
        f"the job {name!r} is declared for both {first} and {second}, so only one of them would run for each "
        "occurrence; give each its own name"
    )
    # Lambdas, and local functions of different callers, may be two ways to start the same work.
    is_local = first.rpartition("<locals>")[0] != second.rpartition("<locals>")[0]
    if describe(same) == second or is_local or "<lambda>" in message:
        _service.warn_once(message)
    else:
        raise ValueError(message)
