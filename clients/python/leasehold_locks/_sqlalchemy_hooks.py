"""Follows SQLAlchemy's transactions.

It wraps a few methods of SQLAlchemy's classes, because a listener on a class slows all queries, and adding
one fails the queries that are calling the existing listeners at that moment.
"""

import os
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial, wraps
from traceback import walk_stack
from typing import Any
from weakref import ref

from . import _checks, _commits, _hosts, _kept, _native, _progress, _stale
from ._commits import STATE
from ._progress import Work

_OF_TEST = "_leasehold_is_of_test"
# The functions from which unittest calls `setUp`, `setUpClass` and `setUpModule`.
_SET_UP = {"_callSetUp", "_handleClassSetUp", "_handleModuleFixture"}

# The work under which the changes of the running flush were made.
_flushing: ContextVar[tuple[Work, ...]] = ContextVar("leasehold_locks.flushing", default=())


def wait(release: _native.Call) -> object:
    """Waits for a call, and lets other tasks run meanwhile if an async session or connection is calling."""
    greenlet = sys.modules.get("greenlet")
    if not greenlet or type(greenlet.getcurrent()).__name__ != "_AsyncIoGreenlet":
        return release.wait()
    from sqlalchemy import util

    from . import _asyncio

    return (getattr(util, "await_", None) or vars(util)["await_only"])(_asyncio.wait(release))


class OfConnection(_commits.Transaction):
    """It wraps its connection's private methods, because no event follows a connection's commit."""

    wait = staticmethod(wait)
    may_be_abandoned = True

    @staticmethod
    def hook(handle: Any) -> None:
        for name in "commit", "prepare_twophase", "commit_twophase":
            _commits.hook(handle, f"_{name}_impl", getattr(OfConnection, f"_{name}"))
        for name in "_rollback_impl", "_rollback_twophase_impl":
            _commits.hook(handle, name, _commits.rolling_back)

    def driver(self) -> Any:
        return _driver(self.handle())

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


class OfSession(_commits.Transaction):
    """Its writes are the session's pending changes. A flush passes their locks on to the connections."""

    wait = staticmethod(wait)
    may_be_abandoned = True

    @staticmethod
    def hook(handle: Any) -> None:
        from sqlalchemy import event

        event.listen(handle, "after_commit", _after_commit)
        event.listen(handle, "after_transaction_end", _after_end)

    def driver(self) -> None:
        return None

    def has_writes(self) -> bool:
        return (session := self.handle()) is not None and not (session._is_clean() or _is_of_test(session))

    def refuse(self) -> None:
        for transaction in self, *of_connections(self.handle()):
            transaction.writer.is_refused = True

    def flushed(self) -> None:
        if not (self.guards or self._fence):
            self.writer.end(may_have_written=False)
        _kept.wait_for(self.drop(self.works, has_committed=True), wait)

    def outer(self, transaction: Any) -> list[OfConnection]:
        """Returns the open transactions on those connections of the session that it does not own."""
        from sqlalchemy.engine import Connection

        session = self.handle()
        binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
        used = (connection for connection, *_, is_own in transaction._connections.values() if not is_own)
        return [
            OfConnection.of(bind)
            for bind in {session.bind, *binds.values(), *used}
            if isinstance(bind, Connection) and _will_commit_later(bind) and bind.in_transaction()
        ]


def of_connections(session: Any) -> list[_commits.Transaction]:
    """Returns the followed transactions of the connections that a session is using."""
    used = getattr(session.get_transaction(), "_connections", {}).values()
    return [each for connection, *_ in used if (each := vars(connection).get(STATE))]


def share(source: _commits.Transaction, target: _commits.Transaction) -> None:
    """Holds the locks of `until_commit` in `source` until `target` has ended too."""
    target.guards |= source.guards
    target.locks |= source.locks
    for transactions in source.guards.values():
        transactions.add(target)


def _after_commit(session: Any) -> None:
    if transaction := vars(session).get(STATE):
        transaction.flushed()


def _after_end(session: Any, ended: Any) -> None:
    if (transaction := vars(session).get(STATE)) is None:
        return
    if ended.parent is None:
        for outer in transaction.outer(ended) if transaction.guards else ():
            share(transaction, outer)
        transaction.end(has_committed=False)
    elif ended.nested:
        # A savepoint begins with a flush, so all changes that are still pending have been discarded with it.
        _kept.wait_for(transaction.drop(transaction.works, has_committed=False), wait)


def _driver(connection: Any) -> Any:
    pooled = None if connection.closed or connection.invalidated else connection.connection
    # SQLAlchemy 1.4 runs its first queries on the driver's own connection.
    return getattr(pooled, "driver_connection", pooled)


def _will_commit_later(connection: Any) -> bool:
    return not (connection._is_autocommit_isolation() or _is_of_test(connection))


def _follow(connection: Any, sql: str, run: Callable[[], Any]) -> Any:
    # A dialect runs its first queries on a connection that cannot begin a transaction.
    if not getattr(connection, "_allow_autobegin", True):
        return run()
    # In SQLAlchemy 1.4, `execution_options` returns a copy of the connection.
    connection = getattr(connection._transaction, "connection", connection)
    verb, under = (
        _commits.classify(sql, has_functions=connection.dialect.name != "sqlite"),
        _progress.current(),
    )
    if verb == "WRITE":
        _checks.write_around_fence(sql, _driver(connection))
        if under and _will_commit_later(connection):
            OfConnection.of(connection).write(under)
            for work in _flushing.get():
                OfConnection.of(connection).adopt(work)
        elif fence := vars(connection).get(_commits.FENCE):
            fence.join(under)
        else:
            _progress.note_write(under)
    if (transaction := vars(connection).get(STATE)) is None:
        return run()
    try:
        with transaction.statement(verb, sql):
            result = run()
    finally:
        if not connection.in_transaction():
            transaction.end(has_committed=False)
    # Only now can the driver tell whether it has committed the statement by itself.
    if verb == "WRITE" and transaction.works and not connection.closed and _hosts.autocommits(connection):
        _progress.note_write(under)
        _kept.wait_for(transaction.drop(transaction.works, has_committed=True), wait)
    return result


def _note_change(session: Any) -> None:
    if under := _progress.current():
        _stale.note_use(session, under)
        OfSession.of(session).write(under)


def _flush(flush: Callable[..., None], session: Any, *args: Any, **kwargs: Any) -> None:
    pending: OfSession | None = vars(session).get(STATE)
    changed = tuple(pending.works) if pending else ()
    if pending or _progress.works.get():
        _flush_under(changed, session, partial(flush, session, *args, **kwargs))
    else:
        flush(session, *args, **kwargs)
    if pending := vars(session).get(STATE):
        # A listener of the flush may have made a change under a lock of its own.
        for work in [work for work in pending.works if work.kept and work not in changed]:
            for connection, *_ in getattr(session.get_transaction(), "_connections", {}).values():
                if _will_commit_later(connection):
                    OfConnection.of(connection).adopt(work)
        if session._is_clean():
            pending.flushed()


def _flush_under(changed: tuple[Work, ...], session: Any, flush: Callable[[], None]) -> None:
    outer, token = _progress.works.get(), _flushing.set(changed)
    # The changes may have been made in another context, such as that of another call in FastAPI's pool.
    added = [work for work in changed if work not in outer]
    _progress.works.set((*outer, *added))
    try:
        if under := _progress.current():
            _stale.refuse_overwrites(session, under)
        flush()
    finally:
        _flushing.reset(token)
        _progress.works.set(tuple(work for work in _progress.works.get() if work not in added))


def _begin(begin: Callable[..., Any], handle: Any, *args: Any, **kwargs: Any) -> Any:
    """Marks a transaction that a fixture of pytest or a set-up method of unittest begins explicitly."""
    transaction = begin(handle, *args, **kwargs)
    callers = {frame.f_code.co_name for frame, _ in walk_stack(sys._getframe())}
    is_set_up = os.environ.get("PYTEST_CURRENT_TEST", "").endswith("(setup)") or callers & _SET_UP
    if is_set_up and not callers & {"_autobegin", "_connection_for_bind"}:
        vars(handle)[_OF_TEST] = ref(handle.get_transaction())
    return transaction


def _is_of_test(handle: Any) -> bool:
    """Whether a session or connection is in a transaction that a test framework wraps around a test."""
    marked = vars(handle).get(_OF_TEST)
    if marked and marked() is handle.get_transaction() is not None:
        return True
    return hasattr(bind := getattr(handle, "bind", None), "get_transaction") and _is_of_test(bind)


def install() -> None:
    from sqlalchemy.engine import Connection

    execute, is_idle = Connection._execute_context, _commits.is_idle

    @wraps(execute)
    def execute_context(
        self: Any, dialect: Any, constructor: Any, statement: Any, *args: Any, **kw: Any
    ) -> Any:
        if is_idle(self):
            return execute(self, dialect, constructor, statement, *args, **kw)
        return _follow(
            self, str(statement), partial(execute, self, dialect, constructor, statement, *args, **kw)
        )

    Connection._execute_context = execute_context  # type: ignore[method-assign]
    if _is_under_test():
        _hosts.wrap(Connection, "begin", _begin)


def _is_under_test() -> bool:
    main = getattr(sys.modules.get("__main__"), "__dict__", {})
    return "_pytest" in sys.modules or "__unittest" in main or "unittest" in main


def install_orm() -> None:
    from sqlalchemy.orm import Session, SessionTransaction
    from sqlalchemy.orm.state import InstanceState

    works = _progress.works.get
    modify, attach, connect = (
        InstanceState._modified_event,
        Session._before_attach,
        SessionTransaction._connection_for_bind,
    )

    @wraps(modify)
    def modified_event(self: Any, *args: Any, **kwargs: Any) -> None:
        modify(self, *args, **kwargs)
        if works() and (session := self.session) is not None:
            _note_change(session)

    @wraps(attach)
    def before_attach(self: Any, state: Any, obj: object) -> bool:
        is_new = attach(self, state, obj)
        if works():
            _note_change(self)
            if is_new and state.key:
                _stale.note_attached(self, state)
        return is_new

    @wraps(connect)
    def connection_for_bind(self: Any, *args: Any, **kwargs: Any) -> Any:
        if not works():
            return connect(self, *args, **kwargs)
        _stale.note_use(self.session, _progress.current())
        connection = connect(self, *args, **kwargs)
        if _OF_TEST in vars(self.session) and _is_of_test(self.session):
            vars(connection)[_OF_TEST] = ref(connection.get_transaction())
        return connection

    for cls, wrapper in (
        (InstanceState, modified_event),
        (Session, before_attach),
        (SessionTransaction, connection_for_bind),
    ):
        setattr(cls, wrapper.__name__, wrapper)
    _hosts.wrap(Session, "_flush", _flush)
    if _is_under_test():
        _hosts.wrap(Session, "begin", _begin)
