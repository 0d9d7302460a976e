"""Locks for a transaction of SQLAlchemy."""

import sys
from collections.abc import Callable
from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction, scoped_session

from .. import _asyncio, _native
from .._hooks.sessions import OfSession, of_connections
from .._hooks.sqlalchemy import wait
from .._transactions.transaction import STATE
from ._guards import old_snapshot, request_of

_LISTENS = f"{STATE}_listens"


def acquire(lock: object, session: Any) -> object:
    request = request_of(lock)
    # Do not import SQLAlchemy's asyncio extension here. It needs greenlet, which a program that does not use
    # the extension may lack.
    aio = sys.modules.get("sqlalchemy.ext.asyncio")
    if isinstance(session, scoped_session) or (aio and isinstance(session, aio.async_scoped_session)):
        session = session()
    if isinstance(session, Session) and request is lock:
        return _acquire(session, request, request.start)
    if aio and isinstance(session, aio.AsyncSession):
        return session.run_sync(_acquire, request, lambda: request.start(_asyncio.current_task()))
    raise TypeError(
        "expected a Session with a lock from `locks`, or an AsyncSession with one from `locks.aio`, not "
        f"this lock with {type(session).__name__}; for a connection, take the lock around its transaction"
    )


def _acquire(session: Session, request: _native.Request, start: Callable[[], _native.Call]) -> object:
    transaction = session.get_transaction() or session.begin()
    own = OfSession.of(session)
    if not vars(session).get(_LISTENS):
        event.listen(session, "before_commit", _before_commit)
        vars(session)[_LISTENS] = True
    outers = own.outer(transaction)
    request.tracker.until = [own, *outers, *of_connections(session)]
    # A lock that the transaction already holds is older than its snapshot.
    if not (may_hold := any(each.held for each in (own, *outers))):
        _refuse_old_snapshot(transaction)
    call = start()
    try:
        guard: Any = wait(call)
        serials = {acquisition.serial for acquisition, *_ in guard._hold.acquisitions()}
        is_known = serials <= own.held
        if may_hold and not is_known and not any(serials <= each.held for each in outers):
            _refuse_old_snapshot(transaction)
        for each in *outers, own:
            guard = each.hold(guard)
        if not is_known:
            session.flush()
            session.expire_all()
    except BaseException:
        # The lock stays if a listener of the flush has asked for it too.
        call.cancel()
        raise
    return guard


def _before_commit(session: Session) -> None:
    if (transaction := vars(session).get(STATE)) and transaction.guards:
        # Otherwise the commit would flush after the check, and the lock could be lost while that flush waits.
        session.flush()
        transaction.check()


def _refuse_old_snapshot(transaction: SessionTransaction) -> None:
    """Raises an error if the transaction has already used a MySQL connection under REPEATABLE READ.

    Its snapshot may then be older than the lock, and MySQL lets a transaction overwrite a row that has
    changed since its snapshot. PostgreSQL refuses such a write, so it needs no check.
    """
    for connection, *_ in set(transaction._connections.values()):
        if (
            connection.dialect.name in ("mysql", "mariadb")
            and connection.get_isolation_level() == "REPEATABLE READ"
        ):
            raise old_snapshot('lock before the first query, or use isolation_level="READ COMMITTED"')
