"""The fence for psycopg 3.

It uses cursors of its own, because the connection's factories may change the placeholders and the rows. It
prepares no statement, because a pooler may not support that.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Any

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from .._asyncio import committing
from .._orm import watch_fence
from ._sql import Marks, nested


def transaction(marks: Marks, connection: object) -> object:
    if isinstance(connection, Connection):
        return _sync(marks, connection)
    if isinstance(connection, AsyncConnection):
        return _async(marks, connection)
    raise TypeError(f"expected a Connection or AsyncConnection of psycopg 3, not {type(connection).__name__}")


def _require_idle(connection: Connection[Any] | AsyncConnection[Any]) -> None:
    if not connection.closed and connection.info.transaction_status != TransactionStatus.IDLE:
        raise nested("commit or roll back first, or connect with autocommit=True")


def _will_commit(connection: Connection[Any] | AsyncConnection[Any]) -> bool:
    # After an error that the block has caught, COMMIT rolls back.
    return connection.info.transaction_status != TransactionStatus.INERROR


@contextmanager
def _sync(marks: Marks, connection: Connection[Any]) -> Iterator[None]:
    _require_idle(connection)
    commits = False
    with watch_fence(connection), connection.transaction():
        with marks.raising("postgresql") as fence, Cursor(connection, row_factory=tuple_row) as cursor:
            for step in fence.steps:
                cursor.execute(step.update, step.parameters, prepare=False)
                cursor.execute(step.select, step.parameters, prepare=False)
                step.check(cursor.fetchone())
            if fence.declare:
                cursor.execute(fence.declare, prepare=False)
        yield
        if commits := _will_commit(connection):
            for statement, name in fence.restore:
                Cursor(connection).execute(statement, {"name": name}, prepare=False)
        marks.check()
    if commits:
        marks.note_commit()


@asynccontextmanager
async def _async(marks: Marks, connection: AsyncConnection[Any]) -> AsyncIterator[None]:
    _require_idle(connection)
    commits = False
    with watch_fence(connection), ExitStack() as stack:
        async with connection.transaction():
            async with AsyncCursor(connection, row_factory=tuple_row) as cursor:
                with marks.raising("postgresql") as fence:
                    for step in fence.steps:
                        await cursor.execute(step.update, step.parameters, prepare=False)
                        await cursor.execute(step.select, step.parameters, prepare=False)
                        step.check(await cursor.fetchone())
                if fence.declare:
                    await cursor.execute(fence.declare, prepare=False)
            yield
            if commits := _will_commit(connection):
                for statement, name in fence.restore:
                    await AsyncCursor(connection).execute(statement, {"name": name}, prepare=False)
            marks.check()
            stack.enter_context(committing())
    if commits:
        marks.note_commit()
