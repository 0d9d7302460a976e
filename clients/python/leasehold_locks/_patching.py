"""Wraps the methods of the application's libraries, and decides which of them may be wrapped."""

import os
import re
import sys
from collections.abc import Callable, Generator
from functools import cache, wraps
from typing import Any

from . import _contexts, _service

# The oldest release of each library whose methods are wrapped. Every later one is tried, because updates can
# be lost without the hooks.
_OLDEST = {"django": (3, 2), "sqlalchemy": (1, 4)}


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


@_contexts.block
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
