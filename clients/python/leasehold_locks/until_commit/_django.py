"""Locks for a transaction of Django."""

from typing import Any

from .._hooks.django import Transaction
from ..django import _connection
from ._guards import old_snapshot, request_of


def acquire(lock: object, alias: str) -> Any:
    request, connection = request_of(lock), _connection(alias)
    if request is not lock:
        raise TypeError("Django's transactions are synchronous; take the lock from `locks`, not `locks.aio`")
    if not connection.in_atomic_block or not connection.commit_on_exit or connection.closed_in_transaction:
        raise RuntimeError(
            f"no `atomic` block on the database {alias!r} will commit; call this inside one, or use `with`"
        )
    if connection.vendor == "mysql" and connection.isolation_level in (None, "repeatable read"):
        raise old_snapshot("use Django's default, READ COMMITTED, or take the lock around `atomic`")
    transaction = Transaction.of(connection)
    request.tracker.until = [transaction]
    call = request.start()
    try:
        return transaction.hold(call.wait())
    except BaseException:
        call.cancel()
        raise
