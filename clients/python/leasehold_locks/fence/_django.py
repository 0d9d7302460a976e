"""The fence for Django."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from django.db.transaction import atomic

from ..django import _connection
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
        with marks.raising(connection.vendor) as steps, connection.cursor() as cursor:
            for step in steps:
                cursor.execute(step.update, step.parameters)
                cursor.execute(step.select, step.parameters)
                step.check(cursor.fetchone())
        yield
