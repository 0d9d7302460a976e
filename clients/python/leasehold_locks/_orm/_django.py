"""Watches Django's transactions and writes."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from . import Lock, check_write, in_fence


def _aliases() -> list[str]:
    return list(connections) if settings.configured else []


def test_blocks(connection: Any) -> int:
    """Counts the open `atomic` blocks of a `TestCase`, which never commit."""
    return sum(getattr(block, "_from_testcase", False) for block in getattr(connection, "atomic_blocks", ()))


class _Check(partial[None]):
    """A commit hook of this module."""


def watch_lock(lock: Lock) -> None:
    for alias in _aliases():
        # Unlike `connections[alias]`, this creates no connection.
        connection = getattr(connections._connections, alias, None)
        if connection and connection.in_atomic_block and not test_blocks(connection):
            connection.on_commit(_Check(lock.warn_if_released, "django"))


def check_locks_now(connection: Any) -> None:
    """Runs this module's commit hooks early, before the locks that end with the transaction are released."""
    hooks, connection.run_on_commit = connection.run_on_commit, []
    for hook in hooks:
        if isinstance(hook[1], _Check):
            hook[1]()
        else:
            connection.run_on_commit.append(hook)


def _execute(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    if isinstance(sql, str) and in_fence():
        check_write(sql, context["connection"].connection)
    return execute(sql, params, many, context)


@contextmanager
def watch_writes() -> Iterator[None]:
    with ExitStack() as stack:
        for alias in _aliases():
            # An alias that this process never uses may lack its driver.
            with suppress(ImproperlyConfigured):
                stack.enter_context(connections[alias].execute_wrapper(_execute))
        yield
