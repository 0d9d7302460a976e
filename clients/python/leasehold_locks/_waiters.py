"""Connects native calls to an event loop, for asyncio and gevent."""

from collections.abc import Callable
from itertools import count

from . import _native


class Waiters:
    """The calls that one event loop waits for. The loop calls `dispatch` when `port` is readable."""

    def __init__(self) -> None:
        self.port = _native.Port()
        self.callbacks: dict[int, Callable[[], object]] = {}
        self._keys = count()

    def add(self, call: _native.Call, callback: Callable[[], object]) -> int | None:
        """Arranges for the loop to run `callback` when the call finishes, and returns its key in `callbacks`.

        If the call has already finished, it returns `None`, and `callback` does not run.
        """
        key = next(self._keys)
        if call.poll(self.port, key):
            return None
        self.callbacks[key] = callback
        return key

    def dispatch(self) -> None:
        """Runs the callbacks of the calls that have finished.

        In a forked child it runs all callbacks, because every call that was inherited from the parent has
        failed.
        """
        for key in list(self.callbacks) if self.port.inherited else self.port.drain():
            if callback := self.callbacks.pop(key, None):
                callback()
