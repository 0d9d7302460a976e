"""A mutex with the methods of `threading.Lock`."""

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ._errors import Lost

if TYPE_CHECKING:
    from ._sync import Guard, Mutex

# Collecting a guard would release its lock, so a `Lock` lives for as long as it is held.
_held: set["Lock"] = set()


class Lock:
    """A mutex with the methods of `threading.Lock`; see `Mutex.as_lock`.

    A pickled or forked copy is the same lock, but only the copy that has acquired it can release it.
    """

    def __init__(self, mutex: "Mutex") -> None:
        self._mutex = mutex
        self._states: dict[int, tuple[Any, list[Guard]]] = {}

    def _state(self) -> tuple[Any, "list[Guard]"]:
        import threading

        # Threads take a local lock first, so that one that has lost the mutex cannot release another's hold.
        local = threading.RLock() if self._mutex._terms.reentrant else threading.Lock()
        return self._states.setdefault(os.getpid(), (local, []))

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Waits for the lock, by default without a limit. Returns whether it was acquired."""
        (local, guards), start = self._state(), time.monotonic()
        if not local.acquire(blocking, timeout):
            return False
        guard = None
        try:
            left = None if blocking and timeout == -1 else max(0, start + timeout - time.monotonic())
            guard = self._mutex.acquire(left)
        finally:
            if guard is None:
                local.release()
            else:
                guards.append(guard)
                _held.add(self)
        return guard is not None

    def release(self) -> None:
        """Releases the lock; see `Guard.release`. It raises `RuntimeError` if the lock is not held."""
        local, guards = self._state()
        if not guards:
            raise RuntimeError("this object does not hold the lock; release it where it was acquired")
        if self._mutex._terms.reentrant:
            if not local.acquire(blocking=False):
                raise RuntimeError("another thread holds this reentrant lock; release it in that thread")
            local.release()
        guard = guards.pop()
        if not guards:
            _held.discard(self)
        try:
            guard.release()
        finally:
            local.release()

    def locked(self) -> bool:
        """Asks the engine whether any client holds the lock. That can change at any time."""
        return self._mutex.locked()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        with suppress(*(() if error is None else (Lost,))):
            self.release()

    def __reduce__(self) -> tuple[Any, ...]:
        return self._mutex.as_lock, ()

    def __repr__(self) -> str:
        return f"{self._mutex!r}.as_lock()"
