"""Follows the pending changes of SQLAlchemy's sessions."""

from collections.abc import Callable
from functools import wraps
from typing import Any
from weakref import ref

from .. import _drivers, _patching
from .._transactions import progress
from .._transactions.link import Link
from .._transactions.progress import Work
from .._transactions.transaction import STATE, Transaction
from . import objects, stale
from .sqlalchemy import (
    OF_TEST,
    Flush,
    OfConnection,
    begin,
    database_of,
    flushing,
    is_of_test,
    is_under_test,
    wait,
    will_commit_later,
)


class OfSession(Transaction):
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
        return (session := self.handle()) is not None and not (session._is_clean() or is_of_test(session))

    def end_block(self, work: Work) -> None:
        # Assigning equal values, as `merge` may, writes nothing.
        if work.is_job and (session := self.handle()) is not None and not _has_net_changes(session):
            self._settle(has_committed=True)
            self.write([work], is_certain=False)
        super().end_block(work)

    def unseen_by(self, link: Link) -> set[str]:
        session = self.handle()
        if session is None or vars(session).get(STATE) is not self or link.handle in _connections(session):
            return set()
        # A flush in the block may have passed the lock on.
        tables = {table for each in of_connections(session) for table in each.unseen_by(link)}
        for mapper in {state.mapper for state in (*session._new, *session._dirty_states, *session._deleted)}:
            # A sharded session needs more than the mapper to choose its bind.
            if session.connection_callable:
                break
            bind = session.get_bind(mapper)
            if bind is not link.handle and database_of(bind) == link.database() is not None:
                tables.update(table.name.lower() for table in mapper.tables)
        return tables

    def refuse(self) -> None:
        for transaction in self, *of_connections(self.handle()):
            transaction.writer.is_refused = True

    def flushed(self) -> None:
        if not (self.guards or self.fence):
            self.writer.end(may_have_written=False)
        self.settle(has_committed=True)

    def outer(self, transaction: Any) -> list[OfConnection]:
        """Returns the open transactions on those connections of the session that it does not own."""
        from sqlalchemy.engine import Connection

        session = self.handle()
        binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
        used = (connection for connection, *_, is_own in transaction._connections.values() if not is_own)
        return [
            OfConnection.of(bind)
            for bind in {session.bind, *binds.values(), *used}
            if isinstance(bind, Connection) and will_commit_later(bind) and bind.in_transaction()
        ]


def _has_net_changes(session: Any) -> bool:
    return bool(session._new or session._deleted) or any(map(session.is_modified, session.dirty))


def _connections(session: Any) -> set[Any]:
    return {connection for connection, *_ in getattr(session.get_transaction(), "_connections", {}).values()}


def of_connections(session: Any) -> list[Transaction]:
    """Returns the followed transactions of the connections that a session is using."""
    return [each for connection in _connections(session) if (each := vars(connection).get(STATE))]


def _after_commit(session: Any) -> None:
    if transaction := vars(session).get(STATE):
        transaction.flushed()


def _after_end(session: Any, ended: Any) -> None:
    if (transaction := vars(session).get(STATE)) is None:
        return
    if ended.parent is None:
        for outer in transaction.outer(ended) if transaction.guards else ():
            for guard in transaction.guards.values():
                outer.hold(guard)
        transaction.end(has_committed=False)
    elif ended.nested:
        # A savepoint begins with a flush, so all changes that are still pending have been discarded with it.
        transaction.settle(has_committed=False)


def _flush(flush: Callable[..., None], session: Any, *args: Any, **kwargs: Any) -> None:
    pending: OfSession | None = vars(session).get(STATE)
    running = None
    if pending or progress.works.get():
        token = flushing.set(running := Flush(pending.works.values() if pending else (), set()))
        try:
            stale.refuse_overwrites(session)
            flush(session, *args, **kwargs)
        finally:
            flushing.reset(token)
    else:
        flush(session, *args, **kwargs)
    # A listener of the flush may have made a change under a lock of its own.
    if pending := vars(session).get(STATE):
        used = running.connections if running else _connections(session)
        for connection in used if pending.works else ():
            if (
                will_commit_later(connection)
                and connection.in_transaction()
                and not _drivers.autocommits(connection)
            ):
                pending.pass_on(OfConnection.of(connection))
            else:
                progress.note_write(pending.works.values())
        if session._is_clean():
            pending.flushed()


def install() -> None:
    from sqlalchemy.orm import Session, SessionTransaction
    from sqlalchemy.orm.state import InstanceState

    _patching.require(Session, "_is_clean", "_dirty_states", "_flush")
    works = progress.works.get
    modify, attach, connect = (
        InstanceState._modified_event,
        Session._before_attach,
        SessionTransaction._connection_for_bind,
    )

    @wraps(modify)
    def modified_event(self: Any, dict_: Any, attr: Any, *args: Any, **kwargs: Any) -> None:
        modify(self, dict_, attr, *args, **kwargs)
        if kwargs.get("is_userland") and attr and objects.REPLACED in self.__dict__:
            objects.note_flag(self, attr.key)
        if works() and (under := progress.current()):
            objects.note_change(self, getattr(attr, "key", None), under)
            if (session := self.session) is not None:
                # A flush and its listeners also make changes for what the caller did before the lock.
                OfSession.of(session).write(under, is_certain=not session._flushing)

    @wraps(attach)
    def before_attach(self: Any, state: Any, obj: object) -> bool:
        is_new = attach(self, state, obj)
        if works() and (under := progress.current()):
            OfSession.of(self).write(under, is_certain=not self._flushing)
            if not state.key:
                objects.note_fresh(state, state.mapper.column_attrs.keys())
        return is_new

    @wraps(connect)
    def connection_for_bind(self: Any, *args: Any, **kwargs: Any) -> Any:
        connection = connect(self, *args, **kwargs)
        if OF_TEST in vars(self.session) and is_of_test(self.session):
            vars(connection)[OF_TEST] = ref(connection.get_transaction())
        return connection

    objects.install()
    InstanceState._modified_event = modified_event  # type: ignore[method-assign]
    Session._before_attach = before_attach  # type: ignore[method-assign]
    _patching.wrap(Session, "_flush", _flush)
    if is_under_test():
        SessionTransaction._connection_for_bind = connection_for_bind  # type: ignore[method-assign]
        _patching.wrap(Session, "begin", begin)
