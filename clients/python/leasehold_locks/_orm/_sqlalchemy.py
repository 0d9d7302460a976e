"""Watches the transactions and writes of all engines of SQLAlchemy, from its import on."""

from contextlib import nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary, ref

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine

from . import Lock, check_write, in_fence, is_write

# Bounds the cost of a statement for a caller that holds many locks.
_LOCKS_MAX = 8


@dataclass
class _Transaction:
    # The first lock from each place in the program that was held during it.
    locks: dict[str, Lock] = field(default_factory=dict)
    has_written: bool = False


_locks: ContextVar[tuple[Lock, ...]] = ContextVar("leasehold_locks.locks", default=())
_latest: ContextVar[ref[Connection] | None] = ContextVar("leasehold_locks.connection", default=None)
_transactions: WeakKeyDictionary[Connection, _Transaction] = WeakKeyDictionary()

# The listeners below are permanent, because removing one is not safe beside other threads.
watch_writes = nullcontext


def _held() -> list[Lock]:
    return [lock for lock in _locks.get() if lock.trace.released is False]


def _note(connection: Connection, lock: Lock) -> None:
    _transactions.setdefault(connection, _Transaction()).locks.setdefault(lock.place, lock)


def watch_lock(lock: Lock) -> None:
    _locks.set((*_held(), lock)[-_LOCKS_MAX:])
    # Objects that are already loaded can change under the lock without a statement.
    if (latest := _latest.get()) and (connection := latest()) and connection.in_transaction():
        _note(connection, lock)


@event.listens_for(Engine, "before_cursor_execute")
def _execute(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    _latest.set(ref(connection))
    if in_fence():
        check_write(statement, getattr(connection.connection, "driver_connection", None))
    for lock in _held():
        _note(connection, lock)
    if (transaction := _transactions.get(connection)) and is_write(statement):
        transaction.has_written = True


@event.listens_for(Engine, "commit")
def _commit(connection: Connection) -> None:
    transaction = _transactions.pop(connection, None)
    if transaction and transaction.has_written and not _autocommits(connection):
        for lock in transaction.locks.values():
            lock.warn_if_released("sqlalchemy")


@event.listens_for(Engine, "rollback")
def _roll_back(connection: Connection) -> None:
    _transactions.pop(connection, None)


def _autocommits(connection: Any) -> bool:
    # Older versions and some dialects cannot tell.
    with suppress(AttributeError, NotImplementedError):
        return bool(connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection))
    return False
