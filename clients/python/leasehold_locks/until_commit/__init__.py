"""Locks that are held until the surrounding transaction has committed or rolled back.

    guard = leasehold_locks.until_commit.django(locks.mutex("stock/42").lock(timeout=5))

Each function takes what `lock()`, `read()` or `write()` returns, in place of `with`. A transaction that asks
for the same lock again gets the same guard. If a lock is lost, the commit raises `Lost` and commits nothing.
A lock that is lost during a pause between that check and the commit goes unnoticed. Only a fence protects the
data in that case.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any, TypeVar, overload

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
    from sqlalchemy.orm import Session, scoped_session

__all__ = ["django", "sqlalchemy"]

_Guard = TypeVar("_Guard")


def django(lock: AbstractContextManager[_Guard, None], using: str = "default") -> _Guard:
    """Acquires a lock, and holds it until the outermost `atomic` block of the database `using` has ended.

    Raises:
        RuntimeError: Outside `atomic` and `ATOMIC_REQUESTS`, and under MySQL's REPEATABLE READ.
    """
    from ._django import acquire

    guard: _Guard = acquire(lock, using)
    return guard


@overload
def sqlalchemy(
    lock: AbstractContextManager[_Guard, None], session: Session | scoped_session[Any]
) -> _Guard: ...
@overload
def sqlalchemy(
    lock: AbstractAsyncContextManager[_Guard, None], session: AsyncSession | async_scoped_session[Any]
) -> Awaitable[_Guard]: ...
def sqlalchemy(lock: object, session: object) -> object:
    """Acquires a lock, and holds it until the session's transaction has ended. Await it for an async session.

    It begins a transaction if there is none. It flushes and expires the session's objects, because they were
    read before the lock. If the session has joined a connection's transaction, the lock is held until that
    transaction has ended too.

    Raises:
        RuntimeError: Under MySQL's REPEATABLE READ, if the transaction has already used the database.
    """
    from ._sqlalchemy import acquire

    return acquire(lock, session)
