"""Fences, with which the storage refuses a holder that has lost its lock.

A fence stores the highest token that it has seen for each lock, the lock's mark. These fences use the same
marks as the Rust crate `leasehold-fence`. Each function imports its database library at its first call.

An SQL fence is a transaction. Entering begins it and raises the lock's mark, or raises `Stale`. Leaving
commits it, or rolls it back after an exception. It must be the outermost transaction, so that the commit
precedes the release. A statement that would end it earlier raises `RuntimeError`. If the guard ends, the
transaction is rolled back at once, and the next statement or the end of the block raises `Lost`; see also
`Lost.progress`. A write of Django or SQLAlchemy through another connection is not fenced, and is logged.

If a table has the triggers of `leasehold schema fence`, an SQL fence declares the token of an exclusive guard
to them, so that they accept its writes.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AbstractContextManager
from os import PathLike
from typing import TYPE_CHECKING, Any, LiteralString, overload

from .._native import fence_schema
from ._file import FencedFile
from ._holders import Holder, Holders
from ._redis import AsyncFencedRedis, FencedRedis
from ._sql import TABLE, Marks, dialect_of

if TYPE_CHECKING:
    import psycopg as pg
    from redis import Redis, RedisCluster
    from redis import asyncio as aioredis
    from sqlalchemy import Connection
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session
    from sqlalchemy.orm import Session, scoped_session

__all__ = [
    "AsyncFencedRedis",
    "FencedFile",
    "FencedRedis",
    "django",
    "file",
    "psycopg",
    "redis",
    "schema",
    "sqlalchemy",
]


@overload
def schema(database: str, *, table: LiteralString = ...) -> LiteralString: ...
@overload
def schema(database: str, *, table: str) -> str: ...  # type: ignore[overload-cannot-match]
def schema(database: str, *, table: str = TABLE) -> str:
    """Returns one SQL statement that creates the table of marks if it does not exist.

    `database` is "postgresql", "mysql" or "sqlite", such as Django's `connection.vendor` or SQLAlchemy's
    `engine.dialect.name`.
    """
    return fence_schema(dialect_of(database), table)


@overload
def psycopg(
    guard: Holders, connection: pg.Connection[Any], *, table: str = TABLE
) -> AbstractContextManager[None]: ...
@overload
def psycopg(
    guard: Holders, connection: pg.AsyncConnection[Any], *, table: str = TABLE
) -> AbstractAsyncContextManager[None]: ...
def psycopg(guard: Holders, connection: object, *, table: str = TABLE) -> object:
    """Returns a fenced transaction on a psycopg 3 connection, for `with` or `async with`.

    `guard` may be several guards. Entering raises `RuntimeError` if the connection is already in a
    transaction.
    """
    from ._psycopg import transaction

    return transaction(Marks(guard, table), connection)


@overload
def sqlalchemy(
    guard: Holders, session: Session | scoped_session[Any] | Connection, *, table: str = TABLE
) -> AbstractContextManager[None]: ...
@overload
def sqlalchemy(
    guard: Holders, session: AsyncSession | async_scoped_session[Any] | AsyncConnection, *, table: str = TABLE
) -> AbstractAsyncContextManager[None]: ...
def sqlalchemy(guard: Holders, session: object, *, table: str = TABLE) -> object:
    """Returns a fenced transaction on a SQLAlchemy session or connection, for `with` or `async with`.

    `guard` may be several guards. Entering expires the session's objects, because they were read before the
    fence. It raises `RuntimeError` if a transaction has already begun, and under autocommit. Of a session
    with several binds, only the default one is fenced.
    """
    from ._sqlalchemy import transaction

    return transaction(Marks(guard, table), session)


def django(guard: Holders, using: str = "default", *, table: str = TABLE) -> AbstractContextManager[None]:
    """Returns a fenced `atomic` block on the Django database with the alias `using`.

    `guard` may be several guards. Entering raises `RuntimeError` inside another `atomic` block, except a
    `TestCase`'s.
    """
    from ._django import transaction

    return transaction(Marks(guard, table), using)


@overload
def redis(
    guard: Holder, client: Redis | RedisCluster, key: str | bytes
) -> AbstractContextManager[FencedRedis]: ...
@overload
def redis(
    guard: Holder, client: aioredis.Redis | aioredis.RedisCluster, key: str | bytes
) -> AbstractAsyncContextManager[AsyncFencedRedis]: ...
def redis(guard: Holder, client: object, key: str | bytes) -> object:
    """Returns fenced access to `key` and the keys with the same hash tag, for `with` or `async with`.

    Entering raises the lock's mark to the guard's token. Each command checks the token against the mark again
    and takes effect at once: there is no transaction.
    """
    from ._redis import enter

    return enter(guard, client, key)


def file(guard: Holder, path: str | PathLike[str]) -> FencedFile:
    """Raises the lock's mark beside a file, and returns fenced access to that file, also for `with`.

    The file need not exist, but its directory must. All calls block. One that waits 30 seconds for another
    process's access raises `TimeoutError`.
    """
    return FencedFile(guard, path)
