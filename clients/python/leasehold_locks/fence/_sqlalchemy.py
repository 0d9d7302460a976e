"""The fence for SQLAlchemy 2."""

import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from sqlalchemy import event, text
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, scoped_session

from .. import _drivers, _patching
from .._asyncio import committing
from .._errors import Lost
from .._native import FenceStep, SqlFence
from .._transactions import link
from . import _triggers
from ._monitor import Monitor
from ._sql import Marks, nested
from ._stragglers import Block, refuse_straggler

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

_monitors: dict[object, Monitor] = {}
_hooked: WeakSet[Session | Connection] = WeakSet()


def transaction(marks: Marks, target: object) -> object:
    if _patching.version("sqlalchemy") < (2, 0) or not hasattr(Connection, "_handle_dbapi_exception"):
        raise RuntimeError("the fence needs SQLAlchemy 2; install that, or use until_commit.sqlalchemy()")
    if isinstance(target, scoped_session):
        target = target()
    if isinstance(target, Session | Connection):
        return _sync(marks, target)
    # Do not import SQLAlchemy's asyncio extension here. It needs greenlet, which a program that does not use
    # the extension may lack.
    if aio := sys.modules.get("sqlalchemy.ext.asyncio"):
        if isinstance(target, aio.async_scoped_session):
            target = target()
        if isinstance(target, aio.AsyncSession | aio.AsyncConnection):
            return _async(marks, target)
    raise TypeError(
        f"expected a Session or Connection of SQLAlchemy, or an async one, not {type(target).__name__}"
    )


@contextmanager
def _sync(marks: Marks, target: Session | Connection) -> Iterator[None]:
    _require_idle(target)
    try:
        with Block(target), ExitStack() as stack, target.begin():
            stack.enter_context(_enter(target, marks, stack).aborting())
            yield
    except (Lost, RuntimeError):
        # After a refused `commit()` inside the block, a connection is unusable until it is rolled back.
        target.rollback()
        raise


@asynccontextmanager
async def _async(marks: Marks, target: "AsyncSession | AsyncConnection") -> AsyncIterator[None]:
    await target.run_sync(_require_idle)
    try:
        with Block(await target.run_sync(lambda inner: inner)), ExitStack() as stack:
            async with target.begin():
                monitor = await target.run_sync(_enter, marks, stack)
                # Entered on `stack`, so that it also covers the flush that the commit performs.
                stack.enter_context(monitor.reporting_loss())
                with monitor.cancelling():
                    yield
                stack.enter_context(committing())
    except (Lost, RuntimeError):
        await target.rollback()
        raise


def _require_idle(target: Session | Connection) -> None:
    if target.in_transaction():
        raise nested("call commit() or rollback() first, because any query begins a transaction")
    if isinstance(target, Session) and isinstance(bind := target.get_bind(), Connection):
        _require_idle(bind)


def _enter(target: Session | Connection, marks: Marks, stack: ExitStack) -> Monitor:
    connection = target.connection() if isinstance(target, Session) else target
    stack.enter_context(marks.watching(connection.connection.driver_connection, connection, target))
    with marks.raising(connection.dialect.name, ":p{}") as fence:
        for step in fence.steps:
            _run(connection, step)
    if (autocommits := _drivers.autocommits(connection)) is None:
        raise RuntimeError(
            "with this driver, the fence needs SQLAlchemy 2.0.43 to rule out autocommit; upgrade it"
        )
    if autocommits:
        raise RuntimeError(
            "a fence needs a transaction; use an engine or connection whose isolation level is not AUTOCOMMIT"
        )
    _listen(connection)
    _listen(target)
    pooled = connection.connection
    monitor = Monitor(marks, connection.dialect.name, pooled.driver_connection, pooled.dbapi_connection)
    stack.enter_context(_ending(connection, marks, fence, monitor))
    if isinstance(target, Session):
        target.expire_all()
    return monitor


def _run(connection: Connection, step: FenceStep) -> None:
    values = {f"p{nth}": value for nth, value in enumerate(step.values, 1)}
    result = connection.execute(text(step.sql), values)
    if step.reads:
        step.check(result.all())


def _listen(target: Session | Connection) -> None:
    """Adds the fence's event listeners to a session or connection, once.

    They are never removed, because a task that was started in the fenced block may use the object afterwards.
    """
    if target in _hooked:
        return
    _hooked.add(target)
    if isinstance(target, Session):
        event.listen(target, "do_orm_execute", lambda state: refuse_straggler(state.session))
        event.listen(target, "before_attach", lambda session, _: refuse_straggler(session))
        event.listen(target, "before_commit", lambda session: refuse_straggler(session))
    else:
        event.listen(target, "before_cursor_execute", _before_statement)
        event.listen(target, "after_cursor_execute", _after_statement, named=True)


def _before_statement(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    refuse_straggler(connection)
    if monitor := _monitors.get(connection):
        monitor.before(statement)


def _after_statement(conn: Connection, context: Any, **_: object) -> None:
    monitor = _monitors.get(conn)
    # MySQL's drivers read a streamed result later, and no other thread may use the connection meanwhile.
    if monitor and not (context and context.execution_options.get("stream_results")):
        monitor.after()


@contextmanager
def _ending(connection: Connection, marks: Marks, fence: SqlFence, monitor: Monitor) -> Iterator[None]:
    """Runs the fence's final steps when the connection commits or rolls back.

    It uses the connection's events, because they fire after a session's last flush, and also for a commit
    inside the block.
    """
    reset, has_failed = _triggers.declare(fence, connection.connection.dbapi_connection), False

    def on_error(handle: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        nonlocal has_failed
        has_failed = True
        try:
            return handle(*args, **kwargs)
        finally:
            monitor.after()

    def withdraw_token(_: Connection) -> None:
        monitor.stop()
        if reset and not connection.invalidated:
            try:
                link.run(reset, connection.connection.dbapi_connection)
            except BaseException:
                # The connection may still have the token declared to the triggers, so it must not return to
                # the pool.
                connection.invalidate()
                raise

    def before_commit(_: Connection) -> None:
        withdraw_token(connection)
        try:
            will_commit = monitor.finish() and (not has_failed or _accepts_statements(connection))
            for step in fence.restore:
                _run(connection, step)
            marks.check(commits=will_commit)
        except BaseException:
            # Roll back here, because SQLAlchemy assumes that a failed commit has ended the transaction.
            if not connection.invalidated:
                connection.connection.rollback()
            raise
        monitor.is_committing = will_commit

    _monitors[connection] = monitor
    event.listen(connection, "commit", before_commit)
    event.listen(connection, "rollback", withdraw_token)
    try:
        # Wrap this private method, because the event `handle_error` exists only for a whole SQLAlchemy
        # engine, not for one connection.
        with _patching.wrapped(connection, "_handle_dbapi_exception", on_error):
            yield
    finally:
        del _monitors[connection]
        event.remove(connection, "commit", before_commit)
        event.remove(connection, "rollback", withdraw_token)


def _accepts_statements(connection: Connection) -> bool:
    """Runs a trivial query, and returns false if it fails.

    This detects a transaction that an error has aborted, because asyncpg does not report that state.
    """
    try:
        link.run("SELECT 1", connection.connection.dbapi_connection)
    except connection.dialect.loaded_dbapi.Error:
        return False
    return True
