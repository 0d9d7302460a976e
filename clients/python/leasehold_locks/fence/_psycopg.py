"""The fence for psycopg 3.

It uses cursors of its own, because the connection's factories may change the placeholders and the rows. It
prepares no statement, because a pooler may not support that.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Any
from weakref import WeakSet, ref

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from .._asyncio import committing
from .._hosts import is_aborted
from ._monitor import Monitor
from ._sql import Marks, nested
from ._stragglers import Block, refuse_straggler


def transaction(marks: Marks, connection: object) -> object:
    if isinstance(connection, Connection):
        return _sync(marks, connection)
    if isinstance(connection, AsyncConnection):
        return _async(marks, connection)
    raise TypeError(f"expected a Connection or AsyncConnection of psycopg 3, not {type(connection).__name__}")


def _require_idle(connection: Connection[Any] | AsyncConnection[Any]) -> None:
    if not connection.closed and connection.info.transaction_status != TransactionStatus.IDLE:
        raise nested("commit or roll back first, or connect with autocommit=True")


class _Wait:
    """Replaces a connection's `wait` method in order to see its statements.

    psycopg has no hook for statements, but all operations of a connection pass through `wait`. The
    replacement stays installed while a fenced block is open, or while a task that was started in one exists.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = ref(connection)
        self._blocks: WeakSet[Block] = WeakSet()
        self.monitor: Monitor | None = None
        self.sees_statements = False

    def block(self) -> Block:
        self._blocks.add(block := Block(self._connection()))
        return block

    def remove_if_unused(self) -> None:
        if not self._blocks:
            vars(self._connection()).pop("wait", None)

    def __call__(self, operation: Any, *args: Any, **kwargs: Any) -> Any:
        connection: Any = self._connection()
        self.remove_if_unused()
        arguments = getattr(getattr(operation, "gi_frame", None), "f_locals", {})
        statement, monitor = arguments.get("query", arguments.get("statement")), self.monitor
        try:
            if statement is not None:
                self.sees_statements = True
                refuse_straggler(connection)
                if monitor:
                    monitor.before(statement)
                    operation = monitor.noting_write(operation, statement, arguments.get("self"))
            return type(connection).wait(connection, operation, *args, **kwargs)
        finally:
            if monitor:
                monitor.after()


@contextmanager
def _hooked(marks: Marks, connection: Any) -> Iterator[None]:
    wait = connection.wait = connection.wait if isinstance(connection.wait, _Wait) else _Wait(connection)
    try:
        with marks.watching(connection), wait.block():
            yield
    finally:
        wait.remove_if_unused()


@contextmanager
def _monitored(marks: Marks, connection: Any) -> Iterator[None]:
    wait = connection.wait
    # The fence has already run its own statements to raise the marks, so `_Wait` must have seen some.
    if not wait.sees_statements:
        raise RuntimeError(
            "the fence cannot see the statements of this version of psycopg; upgrade leasehold-locks"
        )
    monitor = wait.monitor = Monitor(marks, "postgresql", connection)
    try:
        with monitor.aborting() if isinstance(connection, Connection) else monitor.cancelling():
            yield
    finally:
        wait.monitor = None
    monitor.finish()


@contextmanager
def _sync(marks: Marks, connection: Connection[Any]) -> Iterator[None]:
    _require_idle(connection)
    commits = False
    with _hooked(marks, connection), connection.transaction():
        with marks.raising("postgresql") as fence, Cursor(connection, row_factory=tuple_row) as cursor:
            for step in fence.steps:
                cursor.execute(step.update, step.parameters, prepare=False)
                cursor.execute(step.select, step.parameters, prepare=False)
                step.check(cursor.fetchone())
            if fence.declare:
                cursor.execute(fence.declare, prepare=False)
        with _monitored(marks, connection):
            yield
        if commits := not is_aborted(connection):
            for statement, name in fence.restore:
                Cursor(connection).execute(statement, {"name": name}, prepare=False)
        marks.check(commits=commits)
    if commits:
        marks.note_commit()


@asynccontextmanager
async def _async(marks: Marks, connection: AsyncConnection[Any]) -> AsyncIterator[None]:
    _require_idle(connection)
    commits = False
    with _hooked(marks, connection), ExitStack() as stack:
        async with connection.transaction():
            async with AsyncCursor(connection, row_factory=tuple_row) as cursor:
                with marks.raising("postgresql") as fence:
                    for step in fence.steps:
                        await cursor.execute(step.update, step.parameters, prepare=False)
                        await cursor.execute(step.select, step.parameters, prepare=False)
                        step.check(await cursor.fetchone())
                if fence.declare:
                    await cursor.execute(fence.declare, prepare=False)
            with _monitored(marks, connection):
                yield
            if commits := not is_aborted(connection):
                for statement, name in fence.restore:
                    await AsyncCursor(connection).execute(statement, {"name": name}, prepare=False)
            marks.check(commits=commits)
            stack.enter_context(committing())
    if commits:
        marks.note_commit()
