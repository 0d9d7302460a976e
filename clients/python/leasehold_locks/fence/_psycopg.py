"""The fence for psycopg 3.

It uses cursors of its own, because the connection's factories may change the placeholders and the rows. It
prepares no statement, because a pooler may not support that.
"""

from collections.abc import AsyncIterator, Generator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Any
from weakref import WeakSet, ref

from psycopg import AsyncConnection, AsyncCursor, AsyncTransaction, Connection, Cursor, Transaction
from psycopg.errors import error_from_result
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.rows import tuple_row

from .._asyncio import committing, wait
from .._drivers import is_aborted, sql_text
from .._native import Call
from .._transactions import link, statements
from .._transactions import transaction as followed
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


class _Transaction(followed.Transaction):
    """A fence's transaction, which keeps the further locks under which it writes."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        # The fence waits for these when it ends, because that may take an `await`.
        self.releases: list[Call] = []

    def wait(self, release: Call) -> None:
        self.releases.append(release)


class _Link(link.Link):
    def database(self) -> object:
        info = self.handle.info
        return self.dialect, info.host, str(info.port), info.dbname

    def transaction(self) -> _Transaction:
        return _Transaction.of(self.handle)

    def ask(self, query: str) -> list[Any] | None:
        # This runs inside an operation of the connection, so it cannot use a cursor.
        connection = self.handle.pgconn
        if connection.pipeline_status or connection.transaction_status != TransactionStatus.INTRANS:
            return None
        if (result := connection.exec_(query.encode())).status != ExecStatus.TUPLES_OK:
            raise error_from_result(result)
        value = result.get_value(0, 0)
        return [[{b"t": 1, b"f": 0}.get(value, value)]]


def _following(connection: Any, operation: Any, statement: object) -> Generator[Any, Any, Any]:
    with statements.following(_Link(connection, "postgres"), sql_text(statement, connection)):
        return (yield from operation)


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
        # A nested `transaction` block sends its savepoints' statements without a cursor.
        if monitor and isinstance(block := arguments.get("self"), Transaction | AsyncTransaction):
            operation = _following(connection, operation, _savepoint(block, arguments))
        try:
            if statement is not None:
                self.sees_statements = True
                refuse_straggler(connection)
                if monitor:
                    monitor.before(statement)
                    operation = _following(connection, operation, statement)
            return type(connection).wait(connection, operation, *args, **kwargs)
        finally:
            if monitor:
                monitor.after()


def _savepoint(block: Any, arguments: dict[str, Any]) -> str:
    """Returns a statement with the effect of entering or leaving a nested `transaction` block."""
    if "exc_val" not in arguments:
        return f"SAVEPOINT s{id(block)}"
    return (
        f"ROLLBACK TO s{id(block)}"
        if arguments["exc_val"] or block.force_rollback
        else f"RELEASE s{id(block)}"
    )


@contextmanager
def _hooked(marks: Marks, connection: Any, releases: list[Call]) -> Iterator[_Transaction]:
    hook = connection.wait = connection.wait if isinstance(connection.wait, _Wait) else _Wait(connection)
    try:
        with marks.watching(connection, connection), hook.block():
            transaction, has_committed = _Transaction.of(connection), False
            transaction.releases = releases
            try:
                yield transaction
                has_committed = marks.is_sent
            finally:
                transaction.end(has_committed=has_committed)
    finally:
        hook.remove_if_unused()


@contextmanager
def _monitored(marks: Marks, connection: Any) -> Iterator[None]:
    hook = connection.wait
    # The fence has already run its own statements to raise the marks, so `_Wait` must have seen some.
    if not hook.sees_statements:
        raise RuntimeError(
            "the fence cannot see the statements of this version of psycopg; upgrade leasehold-locks"
        )
    monitor = hook.monitor = Monitor(marks, "postgresql", connection)
    try:
        with monitor.aborting() if isinstance(connection, Connection) else monitor.cancelling():
            yield
    finally:
        hook.monitor = None
    monitor.finish()


@contextmanager
def _sync(marks: Marks, connection: Connection[Any]) -> Iterator[None]:
    _require_idle(connection)
    releases: list[Call] = []
    with ExitStack() as stack:
        stack.callback(lambda: [release.wait() for release in releases])
        transaction = stack.enter_context(_hooked(marks, connection, releases))
        stack.enter_context(connection.transaction())
        with marks.raising("postgresql") as fence, Cursor(connection, row_factory=tuple_row) as cursor:
            for step in fence.steps:
                step.check(cursor.execute(step.sql, step.values, prepare=False).fetchall())
            if fence.declare:
                cursor.execute(fence.declare, prepare=False)
        with _monitored(marks, connection):
            yield
        if commits := not is_aborted(connection):
            for step in fence.restore:
                Cursor(connection).execute(step.sql, step.values, prepare=False)
        transaction.check()
        marks.check(commits=commits)


@asynccontextmanager
async def _async(marks: Marks, connection: AsyncConnection[Any]) -> AsyncIterator[None]:
    _require_idle(connection)
    releases: list[Call] = []
    try:
        async with _async_transaction(marks, connection, releases):
            yield
    finally:
        for release in releases:
            await wait(release)


@asynccontextmanager
async def _async_transaction(
    marks: Marks, connection: AsyncConnection[Any], releases: list[Call]
) -> AsyncIterator[None]:
    with _hooked(marks, connection, releases) as transaction, ExitStack() as stack:
        async with connection.transaction():
            async with AsyncCursor(connection, row_factory=tuple_row) as cursor:
                with marks.raising("postgresql") as fence:
                    for step in fence.steps:
                        await cursor.execute(step.sql, step.values, prepare=False)
                        step.check(await cursor.fetchall())
                if fence.declare:
                    await cursor.execute(fence.declare, prepare=False)
            with _monitored(marks, connection):
                yield
            if commits := not is_aborted(connection):
                for step in fence.restore:
                    await AsyncCursor(connection).execute(step.sql, step.values, prepare=False)
            transaction.check()
            marks.check(commits=commits)
            stack.enter_context(committing())
