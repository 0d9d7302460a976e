"""The fence for SQLAlchemy 2."""

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING

from sqlalchemy import Connection, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, scoped_session

from .._asyncio import committing
from .._errors import Lost
from .._native import SqlFence
from .._orm import watch_fence
from . import _triggers
from ._sql import Marks, nested

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession


def transaction(marks: Marks, target: object) -> object:
    if isinstance(target, scoped_session):
        target = target()
    if isinstance(target, Session | Connection):
        return _sync(marks, target)
    # Importing the extension needs greenlet, which a program without it may not have.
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
        with ExitStack() as stack, target.begin():
            _enter(target, marks, stack)
            yield
    except Lost:
        # A connection stays unusable after a refused `commit()` inside the block.
        target.rollback()
        raise


@asynccontextmanager
async def _async(marks: Marks, target: "AsyncSession | AsyncConnection") -> AsyncIterator[None]:
    await target.run_sync(_require_idle)
    try:
        with ExitStack() as stack:
            async with target.begin():
                await target.run_sync(_enter, marks, stack)
                yield
                stack.enter_context(committing())
    except Lost:
        await target.rollback()
        raise


def _require_idle(target: Session | Connection) -> None:
    if target.in_transaction():
        raise nested("call commit() or rollback() first, because any query begins a transaction")
    if isinstance(target, Session) and isinstance(bind := target.get_bind(), Connection):
        _require_idle(bind)


def _enter(target: Session | Connection, marks: Marks, stack: ExitStack) -> None:
    connection = target.connection() if isinstance(target, Session) else target
    stack.enter_context(watch_fence(connection.connection.driver_connection))
    with marks.raising(connection.dialect.name, ":{}") as fence:
        for step in fence.steps:
            connection.execute(text(step.update), step.parameters)
            row = connection.execute(text(step.select), step.parameters).first()
            step.check(None if row is None else tuple(row))
    if _autocommits(connection):
        raise RuntimeError(
            "a fence needs a transaction; use an engine or connection whose isolation level is not AUTOCOMMIT"
        )
    stack.enter_context(_ending(connection, marks, fence))
    if isinstance(target, Session):
        target.expire_all()


@contextmanager
def _ending(connection: Connection, marks: Marks, fence: SqlFence) -> Iterator[None]:
    """Acts on the connection's events, which follow the last flush and include a commit inside the block."""
    reset, commits = _triggers.declare(fence, connection.connection.dbapi_connection), False

    def withdraw_token(_: Connection) -> None:
        if reset and not connection.invalidated:
            try:
                _triggers.run(reset, connection.connection.dbapi_connection)
            except BaseException:
                # It must not return to the pool with the token.
                connection.invalidate()
                raise

    def before_commit(_: Connection) -> None:
        nonlocal commits
        withdraw_token(connection)
        try:
            for statement, name in fence.restore:
                connection.execute(text(statement), {"name": name})
            marks.check()
        except BaseException:
            # SQLAlchemy assumes that a failed commit has ended the transaction.
            if not connection.invalidated:
                connection.connection.rollback()
            raise
        commits = True

    event.listen(connection, "commit", before_commit)
    event.listen(connection, "rollback", withdraw_token)
    try:
        yield
    except DBAPIError:
        commits = False
        raise
    finally:
        event.remove(connection, "commit", before_commit)
        event.remove(connection, "rollback", withdraw_token)
        if commits:
            marks.note_commit()


def _autocommits(connection: Connection) -> bool:
    """Whether the statements so far have run outside a transaction, although SQLAlchemy has begun one."""
    if connection.dialect.name == "sqlite":
        # The driver's setting does not tell, because an event handler may send BEGIN.
        return not getattr(connection.connection.driver_connection, "in_transaction", False)
    if not hasattr(connection.dialect, "detect_autocommit_setting"):
        raise RuntimeError("the fence needs SQLAlchemy 2.0.43 or later, to rule out autocommit; upgrade it")
    assert connection.connection.dbapi_connection is not None
    return connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection)
