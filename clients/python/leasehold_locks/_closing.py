"""Decides which locks `close` releases, and which it leaves to the work that is still using them."""

import sys
from threading import get_ident
from typing import Any
from weakref import ref

from . import _native, _tasks
from ._errors import Closed
from ._system import register_at_fork

# The client of each guard or campaign. For a guard from `acquire`, also the task, greenlet or thread that has
# acquired it. The references are weak, because discarding a guard or a client ends it.
_holders: dict["ref[Any]", tuple["ref[_native.Client]", "ref[Any] | int | None"]] = {}
register_at_fork(after_in_child=_holders.clear)


def _caller() -> "ref[Any] | int":
    if task := _tasks.current_task():
        return ref(task)
    greenlet = getattr(sys.modules.get("greenlet"), "getcurrent", None)
    return ref(greenlet()) if greenlet and greenlet().parent is not None else get_ident()


def _is_running(caller: "ref[Any] | int") -> bool:
    if isinstance(caller, int):
        return caller in sys._current_frames()
    unit = caller()
    return unit is not None and not (unit.dead if hasattr(unit, "dead") else unit.done())


def note(client: _native.Client, holder: Any, *, is_for_block: bool) -> Any:
    """Registers a new guard or campaign, and returns it. Raises `Closed` if `close` may have missed it."""
    _holders[ref(holder, _holders.pop)] = ref(client), None if is_for_block else _caller()
    if client.closed:
        raise Closed("the client has been closed; connect again")
    return holder


def close(client: _native.Client, timeout: float | None, *, reopen: bool) -> _native.Call | None:
    client.stop(reopen)
    unused, has_others, closer = [], False, (_caller(), get_ident())
    for each, (owner, caller) in _holders.copy().items():
        holder: Any = each()
        if owner() is not client or (hold := getattr(holder, "_hold", None)) is None or hold.released:
            continue
        if not len(hold):
            # A campaign is in use only while it leads.
            is_used = holder.term is not None
        else:
            is_elsewhere = caller is None or (caller not in closer and _is_running(caller))
            is_used = is_elsewhere or bool(holder._work.transactions)
        if is_used:
            has_others = True
        else:
            unused.append(hold)
    return client.close(timeout, unused, has_others)
