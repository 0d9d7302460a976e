"""The guards that `until_commit` has given to a transaction."""

from typing import Any

from .. import _native
from .._commits import Transaction


def request_of(lock: object) -> _native.Request:
    """Returns the native request behind the result of `lock()`, from the blocking or the asyncio API."""
    request = getattr(lock, "_request", lock)
    if not isinstance(request, _native.Request):
        raise TypeError(
            f'expected a lock such as locks.mutex("a").lock(timeout=5), not {type(lock).__name__}'
        )
    request.dismiss()
    return request


def old_snapshot(remedy: str) -> RuntimeError:
    return RuntimeError(
        f"under REPEATABLE READ, this transaction can read rows from before the lock; {remedy}"
    )


def find(transaction: Transaction, request: _native.Request) -> Any:
    """Returns a guard if the transaction already holds the requested locks, and otherwise `None`.

    Raises `Lost` if that hold has ended.
    """
    if request.key is None:
        return None
    client, names, is_read = request.key
    guard, held = transaction.locks.get((client, names[0]), (None, []))
    guard_class = request.result_class
    wants_one = hasattr(guard_class, "token")
    if guard is None or (guard._hold.mode(0) == "shared" and not is_read) or not (wants_one or held == names):
        return None
    guard.check()
    guard._was_found = True
    if type(guard) is guard_class:
        return guard
    source = guard[held.index(names[0])] if wants_one and len(held) > 1 else guard
    view = guard_class()
    view._hold, view._work = source._hold, source._work
    view._index = (source._index or 0) if wants_one else None
    return view


def add(transaction: Transaction, request: _native.Request, guard: Any) -> None:
    transaction.guards[guard] = {transaction}
    transaction.writer.join([guard._work])
    if request.key is not None:
        client, names, _ = request.key
        transaction.locks.update({(client, name): (guard, names) for name in names})


def remove(transaction: Transaction, guard: object) -> None:
    transaction.guards.pop(guard, None)
    transaction.locks = {key: held for key, held in transaction.locks.items() if held[0] is not guard}
