"""Ends the transactions of sessions that the application has dropped without closing them.

Such a session is part of a reference cycle. An idle process never collects it, so its locks would stay.
"""

import gc
from functools import partial
from time import monotonic
from typing import Any

from .. import _service
from .._system import register_at_fork

_PERIOD_SECONDS = 2

# The transactions that have begun to keep a lock, by the number of the period in which they did.
_batches: dict[int, set[Any]] = {}
register_at_fork(after_in_child=_batches.clear)


def watch(transaction: Any) -> None:
    """Runs the garbage collector once, if the transaction is still open after the next period."""
    period, passed = divmod(monotonic(), _PERIOD_SECONDS)
    batch = _batches.setdefault(int(period), new := {transaction})
    batch.add(transaction)
    if batch is new:
        _service.later(2 * _PERIOD_SECONDS - passed, partial(_check, int(period)))


def _check(period: int) -> None:
    # A transaction that has kept a further lock since then is checked with the next batch.
    if any(each.keeps_locks() for each in _batches.pop(period, set()) - _batches.get(period + 1, set())):
        collect()


def collect() -> None:
    if gc.isenabled():
        gc.collect()
