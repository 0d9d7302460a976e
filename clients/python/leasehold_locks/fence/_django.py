"""The fence for Django."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from django.db.transaction import atomic

from .._drivers import test_blocks
from .._hooks.django import Transaction
from .._transactions.link import run
from ..django import _connection
from . import _triggers
from ._monitor import Monitor
from ._sql import Marks, nested


@contextmanager
def transaction(marks: Marks, alias: str) -> Iterator[None]:
    connection = _connection(alias)
    if not connection.in_atomic_block and not connection.get_autocommit():
        raise nested("turn autocommit on, because `atomic` commits nothing without it")
    with ExitStack() as stack:
        try:
            stack.enter_context(atomic(alias, durable=True))
        except RuntimeError as error:
            remedy = (
                "move it out of `atomic`, and under ATOMIC_REQUESTS mark the view with `non_atomic_requests`"
            )
            raise nested(remedy) from error
        stack.enter_context(marks.watching(connection.connection, connection))
        with marks.raising(connection.vendor) as fence, connection.cursor() as cursor:
            for step in fence.steps:
                cursor.execute(step.sql, step.values)
                if step.reads:
                    step.check(cursor.fetchall())
        with connection.wrap_database_errors:
            if reset := _triggers.declare(fence, connection.connection):
                stack.callback(_reset, connection, reset)
        monitor = Monitor(marks, connection.vendor, connection.connection, connection.connection)
        # Under a `TestCase`, the real transaction belongs to the test, so a loss must not roll it back.
        aborting = monitor.aborting(
            lambda: not connection.closed_in_transaction and not test_blocks(connection)
        )
        with aborting, connection.execute_wrapper(partial(_execute, monitor)):
            yield
        if commits := not connection.needs_rollback and monitor.finish():
            for step in fence.restore:
                with connection.cursor() as cursor:
                    cursor.execute(step.sql, step.values)
        if commits:
            Transaction.of(connection).check()
        marks.check(commits=commits)


def _execute(monitor: Monitor, execute: Callable[..., Any], statement: object, *arguments: Any) -> Any:
    try:
        monitor.before(statement)
        return execute(statement, *arguments)
    finally:
        monitor.after()


def _reset(connection: Any, statement: str) -> None:
    try:
        with connection.wrap_database_errors:
            run(statement, connection.connection)
    except BaseException:
        # The connection may still have the token declared to the triggers, so it must not be reused.
        connection.close()
        raise
