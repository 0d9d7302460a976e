"""Follows Django's transactions, through each connection's `execute_wrappers`."""

import sys
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any

from .. import _drivers, _patching
from .._transactions import link, statements, transaction
from .._transactions.progress import Work
from .._transactions.snapshot import Snapshot
from .._transactions.tracker import this_thread
from .._transactions.transaction import SNAPSHOT, is_idle

# The methods of a driver's cursor that bypass `execute`. Each maps to the SQL to assume for it, or to `None`
# if its first argument is the SQL.
_BYPASSES = {"copy": None, "copy_expert": None, "stream": None, "executescript": None, "copy_from": "INSERT"}


class Transaction(transaction.Transaction):
    """It wraps the methods of its connection, because Django has no hook for a rollback."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        # Under a `TestCase`, the savepoint that stands for the transaction.
        self.root: str | None = None
        if _drivers.test_blocks(connection):
            self.root = _test_root(connection) or next(filter(None, connection.savepoint_ids[::-1]), None)

    @staticmethod
    def hook(handle: Any) -> None:
        for name in "commit", "rollback", "savepoint_commit", "savepoint_rollback", "close":
            transaction.hook(handle, name, getattr(Transaction, f"_{name}"))

    def driver(self) -> Any:
        return self.handle().connection

    def callers(self, work: Work) -> Iterable[object]:
        # An asyncio task has no connection of its own, because its queries run in another thread.
        return this_thread(), work.callers[1]

    # Inside `atomic`, Django refuses these two methods, and the transaction goes on.
    def _commit(self, commit: Callable[[], None]) -> Any:
        return commit() if self.handle().in_atomic_block else self.commit(commit, self.handle().rollback)

    def _rollback(self, rollback: Callable[[], None]) -> Any:
        return rollback() if self.handle().in_atomic_block else transaction.rolling_back(self, rollback)

    def _savepoint_commit(self, commit: Callable[[str], None], sid: str) -> Any:
        if sid != self.root:
            return commit(sid)
        return self.commit(partial(commit, sid), partial(self.handle().savepoint_rollback, sid))

    def _savepoint_rollback(self, rollback: Callable[[str], None], sid: str) -> Any:
        return transaction.rolling_back(self, rollback, sid) if sid == self.root else rollback(sid)

    def _close(self, close: Callable[[], None]) -> None:
        try:
            close()
        finally:
            # Django never closes a database in memory.
            if self.handle().connection is None or self.handle().closed_in_transaction:
                self.end(has_committed=False)


def _test_root(connection: Any) -> str | None:
    """Returns the savepoint of the application's outermost `atomic` block under a `TestCase`."""
    return next(filter(None, connection.savepoint_ids[_drivers.test_blocks(connection) - 1 :]), None)


class _Link(link.Link):
    def driver(self) -> Any:
        return self.handle.connection

    def database(self) -> object:
        if self.dialect == "sqlite" and self.handle.is_in_memory_db():
            return None
        return self.dialect, *(str(self.handle.settings_dict[key] or "") for key in ("HOST", "PORT", "NAME"))

    def will_commit_later(self) -> bool:
        connection = self.handle
        if connection.in_atomic_block and _drivers.test_blocks(connection):
            return _test_root(connection) is not None
        return not connection.closed_in_transaction and (
            connection.in_atomic_block or not connection.autocommit
        )

    def transaction(self) -> Transaction:
        return Transaction.of(self.handle)

    def snapshot(self) -> Snapshot | None:
        snapshot = vars(self.handle).get(SNAPSHOT)
        return (
            snapshot
            if snapshot and self.will_commit_later() and not _drivers.test_blocks(self.handle)
            else None
        )

    def ask(self, query: str) -> list[Any]:
        with self.handle.wrap_database_errors:
            return link.run(query, self.driver())


def _execute(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
    if is_idle(connection := context["connection"]):
        if SNAPSHOT in connection.__dict__ and not connection.autocommit:
            vars(connection)[SNAPSHOT].note(connection, _drivers.sql_text(sql, None), False)
        return execute(sql, params, many, context)
    # A cursor with a name is on the server.
    is_streamed = many or bool(getattr(context["cursor"].cursor, "name", None))
    return _follow(connection, sql, partial(execute, sql, params, many, context), is_streamed=is_streamed)


def _follow(connection: Any, statement: object, run: Callable[[], Any], *, is_streamed: bool) -> Any:
    own = _Link(connection, connection.vendor)
    own.is_streamed = is_streamed
    with statements.following(own, _drivers.sql_text(statement, connection.connection)):
        return run()


def _bypass(cursor: Any, sql: str | None, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    statement = sql or next(iter((*args, *kwargs.values())), "")
    return _follow(cursor.db, statement, partial(method, *args, **kwargs), is_streamed=sql != "CALL")


def _attribute(method: Callable[..., Any], cursor: Any, name: str) -> Any:
    value = method(cursor, name)
    return partial(_bypass, cursor, _BYPASSES[name], value) if name in _BYPASSES else value


def _connections() -> list[Any]:
    """Returns the connections that the calling thread has."""
    handler = getattr(sys.modules.get("django.db"), "connections", None)
    # Do not make Django read its settings earlier than the application does.
    if handler is None or "settings" not in vars(handler):
        return []
    return [each for alias in handler if (each := getattr(handler._connections, alias, None))]


def _watch(connection: Any, signal: object = None, **_: object) -> None:
    """Follows a connection, which is new if Django's signal has announced it."""
    if _execute in connection.execute_wrappers:
        return
    # Django's `execute_wrapper` removes the last entry when its block ends, so this must be the first.
    connection.execute_wrappers.insert(0, _execute)
    if connection.vendor == "postgresql":
        _watch_debug_cursors(sys.modules["django.db.backends.postgresql.base"].CursorDebugWrapper)
    level = connection.settings_dict["OPTIONS"].get("isolation_level", "read committed")
    if connection.vendor == "mysql" and (level or "repeatable read").lower() == "repeatable read":
        is_in_transaction = not signal and bool(connection.connection) and not connection.autocommit
        vars(connection)[SNAPSHOT] = Snapshot(has_missed_statements=is_in_transaction)
        for name in "commit", "rollback", "connect":
            transaction.hook(connection, name, Snapshot.ending, SNAPSHOT)


@cache
def _watch_debug_cursors(cls: type) -> None:
    """With DEBUG, PostgreSQL's cursors have their own methods for COPY, which bypass `__getattr__`."""
    for name in _BYPASSES.keys() & vars(cls).keys():
        _patching.wrap(
            cls,
            name,
            lambda method, cursor, *args, **kwargs: _bypass(
                cursor, None, partial(method, cursor), *args, **kwargs
            ),
        )


def install() -> None:
    from django.db.backends.signals import connection_created
    from django.db.backends.utils import CursorWrapper

    connection_created.connect(_watch)
    watch_thread()
    # These calls do not pass through `execute_wrappers`.
    cursor_class: Any = CursorWrapper
    get = cursor_class.__getattr__
    cursor_class.__getattr__ = lambda self, name: (
        _attribute(get, self, name) if name in _BYPASSES else get(self, name)
    )
    _patching.wrap(
        CursorWrapper,
        "callproc",
        lambda method, cursor, *args, **kwargs: _bypass(cursor, "CALL", method, cursor, *args, **kwargs),
    )


def watch_thread() -> None:
    """Follows this thread's connections, which may be older than `install`."""
    for connection in _connections():
        _watch(connection)
