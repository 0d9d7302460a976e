"""Follows Django's transactions, through each connection's `execute_wrappers`."""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from . import _checks, _commits, _hosts, _progress
from ._commits import STATE

# The methods of a driver's cursor that bypass `execute`. Each maps to the SQL to assume for it, or to `None`
# if its first argument is the SQL.
_BYPASSES = {"copy": None, "copy_expert": None, "executescript": None, "copy_from": "INSERT"}


class Transaction(_commits.Transaction):
    """It wraps the methods of its connection, because Django has no hook for a rollback."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        # Under a `TestCase`, the savepoint that stands for the transaction.
        self.root: str | None = None
        if _hosts.test_blocks(connection):
            self.root = _test_root(connection) or next(filter(None, connection.savepoint_ids[::-1]), None)

    @staticmethod
    def hook(handle: Any) -> None:
        for name in "commit", "rollback", "savepoint_commit", "savepoint_rollback", "close":
            _commits.hook(handle, name, getattr(Transaction, f"_{name}"))

    def driver(self) -> Any:
        return self.handle().connection

    def is_callers(self, is_same_owner: bool) -> bool:
        handle = self.handle()
        # An asyncio task has no connection of its own, because its queries run in another thread.
        return any(each is handle for each in _connections()) or bool(is_same_owner and _hosts.current_task())

    # Inside `atomic`, Django refuses these two methods, and the transaction goes on.
    def _commit(self, commit: Callable[[], None]) -> Any:
        return commit() if self.handle().in_atomic_block else self.commit(commit, self.handle().rollback)

    def _rollback(self, rollback: Callable[[], None]) -> Any:
        return rollback() if self.handle().in_atomic_block else _commits.rolling_back(self, rollback)

    def _savepoint_commit(self, commit: Callable[[str], None], sid: str) -> Any:
        if sid != self.root:
            return commit(sid)
        return self.commit(partial(commit, sid), partial(self.handle().savepoint_rollback, sid))

    def _savepoint_rollback(self, rollback: Callable[[str], None], sid: str) -> Any:
        return _commits.rolling_back(self, rollback, sid) if sid == self.root else rollback(sid)

    def _close(self, close: Callable[[], None]) -> None:
        try:
            close()
        finally:
            # Django never closes a database in memory.
            if self.handle().connection is None or self.handle().closed_in_transaction:
                self.end(has_committed=False)


def _test_root(connection: Any) -> str | None:
    """Returns the savepoint of the application's outermost `atomic` block under a `TestCase`."""
    return next(filter(None, connection.savepoint_ids[_hosts.test_blocks(connection) - 1 :]), None)


def _will_commit_later(connection: Any) -> bool:
    if connection.in_atomic_block and _hosts.test_blocks(connection):
        return _test_root(connection) is not None
    return not connection.closed_in_transaction and (connection.in_atomic_block or not connection.autocommit)


def _execute(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
    if _commits.is_idle(connection := context["connection"]):
        return execute(sql, params, many, context)
    return _follow(connection, sql, partial(execute, sql, params, many, context))


def _follow(connection: Any, statement: object, run: Callable[[], Any]) -> Any:
    sql = _hosts.sql_text(statement, connection.connection)
    verb = _commits.classify(sql, has_functions=connection.vendor != "sqlite")
    if verb == "WRITE":
        _checks.write_around_fence(sql, connection.connection)
        if (under := _progress.current()) and _will_commit_later(connection):
            Transaction.of(connection).write(under)
        else:
            _progress.note_write(under)
    elif not verb:
        # This forgets the locks that have ended, after which the context's queries are idle again.
        _progress.current()
    if (transaction := vars(connection).get(STATE)) is None:
        return run()
    with transaction.statement(verb, sql):
        return run()


def _bypass(cursor: Any, sql: str | None, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    statement = sql or next(iter((*args, *kwargs.values())), "")
    return _follow(cursor.db, statement, partial(method, *args, **kwargs))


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


def _watch(connection: Any, **_: object) -> None:
    if _execute not in connection.execute_wrappers:
        # Django's `execute_wrapper` removes the last entry when its block ends, so this must be the first.
        connection.execute_wrappers.insert(0, _execute)


def install() -> None:
    from django.db.backends.signals import connection_created
    from django.db.backends.utils import CursorWrapper

    connection_created.connect(_watch)
    # These calls do not pass through `execute_wrappers`.
    cursor_class: Any = CursorWrapper
    get = cursor_class.__getattr__
    cursor_class.__getattr__ = lambda self, name: (
        _attribute(get, self, name) if name in _BYPASSES else get(self, name)
    )
    _hosts.wrap(
        CursorWrapper,
        "callproc",
        lambda method, cursor, *args, **kwargs: _bypass(cursor, "CALL", method, cursor, *args, **kwargs),
    )


def watch_thread() -> None:
    """Follows this thread's connections, which may be older than `install`."""
    for connection in _connections():
        _watch(connection)
