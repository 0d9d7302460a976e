"""The fence for SQLAlchemy 2."""

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING

from sqlalchemy import Connection, text
from sqlalchemy.orm import Session, scoped_session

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
    with target.begin():
        _enter(target, marks)
        yield


@asynccontextmanager
async def _async(marks: Marks, target: "AsyncSession | AsyncConnection") -> AsyncIterator[None]:
    await target.run_sync(_require_idle)
    async with target.begin():
        await target.run_sync(_enter, marks)
        yield


def _require_idle(target: Session | Connection) -> None:
    if target.in_transaction():
        raise nested("call commit() or rollback() first, because any query begins a transaction")
    if isinstance(target, Session) and isinstance(bind := target.get_bind(), Connection):
        _require_idle(bind)


def _enter(target: Session | Connection, marks: Marks) -> None:
    connection = target.connection() if isinstance(target, Session) else target
    with marks.raising(connection.dialect.name, ":{}") as steps:
        for step in steps:
            connection.execute(text(step.update), step.parameters)
            row = connection.execute(text(step.select), step.parameters).first()
            step.check(None if row is None else tuple(row))
    if _autocommits(connection):
        raise RuntimeError(
            "a fence needs a transaction; use an engine or connection whose isolation level is not AUTOCOMMIT"
        )
    if isinstance(target, Session):
        target.expire_all()


def _autocommits(connection: Connection) -> bool:
    """Whether the statements so far have run outside a transaction, although SQLAlchemy has begun one."""
    if connection.dialect.name == "sqlite":
        # The driver's setting does not tell, because an event handler may send BEGIN.
        return not getattr(connection.connection.driver_connection, "in_transaction", False)
    if not hasattr(connection.dialect, "detect_autocommit_setting"):
        raise RuntimeError("the fence needs SQLAlchemy 2.0.43 or later, to rule out autocommit; upgrade it")
    assert connection.connection.dbapi_connection is not None
    return connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection)
