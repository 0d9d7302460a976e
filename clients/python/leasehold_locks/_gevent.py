"""Waits for a native call in a greenlet. The native module imports this in a thread with a gevent hub."""

from typing import Any
from weakref import WeakKeyDictionary

import gevent
from gevent.event import Event

from . import _green, _native
from ._waiters import Waiters

_hubs: WeakKeyDictionary[Any, tuple[Waiters, Any]] = WeakKeyDictionary()


def wait(call: _native.Call) -> None:
    """Runs the other greenlets until the call has finished. It takes no thread, so any number can wait."""
    hub = gevent.get_hub()
    if gevent.getcurrent() is hub:
        return
    if hub not in _hubs or _hubs[hub][0].port.inherited:
        _green.note_hub()
        waiters = Waiters()
        _hubs[hub] = (waiters, hub.loop.io(waiters.port.fileno(), 1))
    waiters, watcher = _hubs[hub]
    finished = Event()
    key = waiters.add(call, finished.set)
    if key is None:
        return
    try:
        if not watcher.active:
            watcher.start(waiters.dispatch)
        finished.wait()
    finally:
        waiters.callbacks.pop(key, None)
        # An active watcher would keep `gevent.wait()` from returning.
        if not waiters.callbacks:
            watcher.stop()
