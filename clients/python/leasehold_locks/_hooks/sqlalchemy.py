"""Follows the transactions of SQLAlchemy's connections.

It wraps a few methods of SQLAlchemy's classes, because a listener on a class slows all queries, and adding
one fails the queries that are calling the existing listeners at that moment.
"""

import os
import sys
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from functools import partial, wraps
from traceback import walk_stack
from typing import Any, NamedTuple
from weakref import ref

from .. import _drivers, _native, _patching, _tasks
from .._transactions import link, progress, statements, transaction
from .._transactions.progress import Work
from .._transactions.snapshot import Snapshot
from .._transactions.transaction import SNAPSHOT, STATE

OF_TEST = "_leasehold_is_of_test"
# On a pool's record of a connection, a weak reference to its latest `Connection`.
_OWNER = "_leasehold_owner"
# The functions from which unittest calls `setUp`, `setUpClass` and `setUpModule`.
_SET_UP = {"_callSetUp", "_handleClassSetUp", "_handleModuleFixture"}
_MYSQL = ("mysql", "mariadb")
# The modules that use the driver's connection only for statements that are seen, or that do not write.
_INSIDERS = "sqlalchemy", __name__.rpartition("._hooks")[0]


class Flush(NamedTuple):
    """A running flush: the works under which its changes were made, and the connections that it uses."""

    works: Iterable[Work]
    connections: set[Any]


flushing: ContextVar[Flush | None] = ContextVar("leasehold_locks.flushing", default=None)


def wait(release: _native.Call) -> object:
    """Waits for a call, and lets other tasks run meanwhile if an async session or connection is calling."""
    if not _tasks.in_async_session():
        return release.wait()
    from sqlalchemy import util

    from .. import _asyncio

    return (getattr(util, "await_", None) or vars(util)["await_only"])(_asyncio.wait(release))


class OfConnection(transaction.Transaction):
    """It wraps its connection's private methods, because no event follows a connection's commit."""

    wait = staticmethod(wait)
    may_be_abandoned = True
    # The works in whose blocks the application has taken the driver's connection.
    exposed: frozenset[Work] = frozenset()

    @staticmethod
    def hook(handle: Any) -> None:
        for name in "commit", "prepare_twophase", "commit_twophase":
            transaction.hook(handle, f"_{name}_impl", getattr(OfConnection, f"_{name}"))
        for name in "_rollback_impl", "_rollback_twophase_impl":
            transaction.hook(handle, name, transaction.rolling_back)

    def driver(self) -> Any:
        return _driver(self.handle())

    def end_block(self, work: Work) -> None:
        if work in self.exposed:
            # It may have written through the driver after a rollback to a savepoint.
            self.exposed -= {work}
            self.write([work], is_certain=False)
        super().end_block(work)

    def has_writes(self) -> bool:
        # The application may have committed through the driver.
        return self.handle() is not None and _drivers.in_transaction(self.driver()) is not False

    def _commit(self, commit: Callable[..., None], *args: Any, **kwargs: Any) -> Any:
        # A refusal must roll back, because SQLAlchemy assumes that a failed commit has ended the transaction.
        return self.commit(partial(commit, *args, **kwargs), self.handle()._rollback_impl)

    def _prepare_twophase(self, prepare: Callable[..., None], xid: object) -> None:
        self.check()
        prepare(xid)

    def _commit_twophase(self, commit: Callable[..., None], xid: object, is_prepared: bool) -> None:
        if not is_prepared:
            roll_back = partial(self.handle()._rollback_twophase_impl, xid, False)
            self.commit(partial(commit, xid, False), roll_back)
            return
        # It is too late to refuse, because the other participants may have committed.
        has_committed = False
        try:
            commit(xid, True)
            has_committed = True
        finally:
            self.end(has_committed=has_committed)


def _driver(connection: Any) -> Any:
    pooled = None if connection.closed or connection.invalidated else connection.connection
    # SQLAlchemy 1.4 runs its first queries on the driver's own connection.
    return getattr(pooled, "driver_connection", pooled)


def database_of(bind: Any) -> object:
    url = bind.engine.url
    if url.database in (None, "", ":memory:") and bind.dialect.name == "sqlite":
        return None
    dialect = link.DIALECTS.get(bind.dialect.name, bind.dialect.name)
    return dialect, *(str(part or "") for part in (url.host or url.query.get("host"), url.port, url.database))


def will_commit_later(connection: Any) -> bool:
    return not (connection._is_autocommit_isolation() or is_of_test(connection))


def _may_have_snapshot(connection: Any) -> bool:
    level = connection._execution_options.get("isolation_level")
    return (level or getattr(connection.dialect, "default_isolation_level", None)) == "REPEATABLE READ"


class _Link(link.Link):
    def driver(self) -> Any:
        return _driver(self.handle)

    def database(self) -> object:
        return database_of(self.handle)

    def will_commit_later(self) -> bool:
        return will_commit_later(self.handle)

    def transaction(self) -> OfConnection:
        return OfConnection.of(self.handle)

    def snapshot(self) -> Snapshot | None:
        connection = self.handle
        if not _may_have_snapshot(connection) or not will_commit_later(connection):
            return None
        snapshot: Snapshot | None = vars(connection).get(SNAPSHOT)
        if snapshot is None:
            snapshot = vars(connection)[SNAPSHOT] = Snapshot(
                has_missed_statements=connection.in_transaction()
            )
        elif connection._transaction is None:
            snapshot.restart()
        snapshot.enter(connection._transaction)
        return snapshot

    def ask(self, query: str) -> list[Any]:
        # A listener of `begin` may send SET TRANSACTION, which must precede every query.
        if self.handle._transaction is None and getattr(self.handle, "_is_future", True):
            self.handle._autobegin()
        return link.run(query, self.handle.connection)


def _is_streamed(connection: Any, options: Any) -> bool:
    default = getattr(connection.dialect, "server_side_cursors", False)
    return bool(options and (options.get("stream_results") or options.get("yield_per"))) or default


def _follow(connection: Any, sql: str, run: Callable[[], Any], options: Any) -> Any:
    # A dialect runs its first queries on a connection that cannot begin a transaction.
    if not getattr(connection, "_allow_autobegin", True):
        return run()
    # In SQLAlchemy 1.4, `execution_options` returns a copy of the connection.
    connection = getattr(connection._transaction, "connection", connection)
    own, flush = _Link(connection, connection.dialect.name), flushing.get()
    own.is_streamed, own.flushed = _is_streamed(connection, options), flush and flush.works
    try:
        if flush and not sql.startswith("SELECT"):
            flush.connections.add(connection)
        with statements.following(own, sql):
            result = run()
    finally:
        if snapshot := vars(connection).get(SNAPSHOT):
            snapshot.enter(connection._transaction)
        if (followed := vars(connection).get(STATE)) and not connection.in_transaction():
            followed.end(has_committed=False)
    # Only now can the driver tell whether it has committed the statement by itself.
    if followed and followed.works and not connection.closed and _drivers.autocommits(connection):
        progress.note_write(progress.current())
        followed.settle(has_committed=True)
    return result


def _is_outsider() -> bool:
    """Whether the application has called a hook. An async connection does so from an empty stack."""
    caller = sys._getframe(1).f_back
    return not (caller and caller.f_globals.get("__name__", "").startswith(_INSIDERS))


def _note_exposure(connection: Any) -> None:
    """The application has the driver's connection now, and can write through it unseen."""
    if snapshot := vars(connection).get(SNAPSHOT):
        snapshot.is_exposed = True
    if (under := progress.current()) and connection.in_transaction() and will_commit_later(connection):
        followed = OfConnection.of(connection._transaction.connection)
        followed.write(under, is_certain=False)
        followed.exposed |= {work for work in under if work.keeps}


def begin(begin: Callable[..., Any], handle: Any, *args: Any, **kwargs: Any) -> Any:
    """Marks a transaction that a fixture of pytest or a set-up method of unittest begins explicitly."""
    transaction = begin(handle, *args, **kwargs)
    callers = {frame.f_code.co_name for frame, _ in walk_stack(sys._getframe())}
    is_set_up = os.environ.get("PYTEST_CURRENT_TEST", "").endswith("(setup)") or callers & _SET_UP
    if is_set_up and not callers & {"_autobegin", "_connection_for_bind"}:
        vars(handle)[OF_TEST] = ref(handle.get_transaction())
    return transaction


def is_of_test(handle: Any) -> bool:
    """Whether a session or connection is in a transaction that a test framework wraps around a test."""
    marked = vars(handle).get(OF_TEST)
    if marked and marked() is handle.get_transaction() is not None:
        return True
    return hasattr(bind := getattr(handle, "bind", None), "get_transaction") and is_of_test(bind)


def is_under_test() -> bool:
    main = getattr(sys.modules.get("__main__"), "__dict__", {})
    return "_pytest" in sys.modules or "__unittest" in main or "unittest" in main


def install() -> None:
    from sqlalchemy.engine import Connection

    _patching.require(Connection, "_commit_impl", "_rollback_impl", "_is_autocommit_isolation")
    create, execute = Connection.__init__, Connection._execute_context
    pooled = vars(sys.modules["sqlalchemy.pool.base"])["_ConnectionFairy"]
    get_driver, get_cursor = vars(Connection)["connection"].fget, pooled.cursor
    is_idle, is_flushing, works = transaction.is_idle, flushing.get, progress.works.get

    @wraps(create)
    def init(self: Any, *args: Any, **kwargs: Any) -> None:
        create(self, *args, **kwargs)
        if record := getattr(self._dbapi_connection, "_connection_record", None):
            setattr(record, _OWNER, ref(self))
        if self.dialect.name in _MYSQL:
            vars(self)[SNAPSHOT] = Snapshot(has_missed_statements=False)

    @wraps(execute)
    def execute_context(
        self: Any, dialect: Any, constructor: Any, statement: Any, *args: Any, **kw: Any
    ) -> Any:
        if not is_idle(self) or is_flushing():
            run = partial(execute, self, dialect, constructor, statement, *args, **kw)
            return _follow(self, str(statement), run, args[1])
        if SNAPSHOT not in self.__dict__:
            return execute(self, dialect, constructor, statement, *args, **kw)
        try:
            return execute(self, dialect, constructor, statement, *args, **kw)
        finally:
            (snapshot := self.__dict__[SNAPSHOT]).enter(self._transaction)
            snapshot.note(self, str(statement), _is_streamed(self, args[1]))

    def connection(self: Any) -> Any:
        if (works() or SNAPSHOT in self.__dict__) and _is_outsider():
            _note_exposure(self)
        return get_driver(self)

    @wraps(get_cursor)
    def cursor(self: Any, *args: Any, **kwargs: Any) -> Any:
        # The application may have taken the driver's connection before the block.
        if works() and _is_outsider():
            owner = getattr(self._connection_record, _OWNER, lambda: None)()
            if owner is not None and owner._dbapi_connection is self:
                _note_exposure(owner)
        return get_cursor(self, *args, **kwargs)

    pooled.cursor = cursor
    for name, wrapper in (
        ("__init__", init),
        ("_execute_context", execute_context),
        ("connection", property(connection)),
    ):
        setattr(Connection, name, wrapper)
    if is_under_test():
        _patching.wrap(Connection, "begin", begin)
