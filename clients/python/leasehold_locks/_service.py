"""The Python threads that log, run credential callbacks and export metrics, and the exit handler.

The native module's own threads never take the GIL, so nothing here can delay a renewal.
"""

import atexit
import logging
import os
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from . import _arguments, _green, _native

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

_REPEAT_SECONDS = 1

# The registries of `prometheus.py`, which a second import runs again.
registries: WeakSet[Any] = WeakSet()
_repeated: list[Callable[[], object]] = []
_started_in: int | None = None
_threads: set[int] = set()
_warned: set[str] = set()


def register_exit_handler() -> None:
    """Registers the `atexit` handler that releases this process's locks.

    The package calls this at its first import. Exit handlers run in reverse order, so this one runs after
    those that the application registers later.
    """
    atexit.register(_release_at_exit)


def _watch_worker(_: object = None) -> None:
    """Runs the exit handler in a forked worker of `multiprocessing`, which skips `atexit`."""
    multiprocessing = sys.modules["multiprocessing"]
    if multiprocessing.parent_process() and multiprocessing.get_start_method(allow_none=True) != "spawn":
        multiprocessing.util.Finalize(None, _release_in_worker, exitpriority=-sys.maxsize)


def _release_in_worker() -> None:
    # The worker may join its threads only after its finalizers, and they may still be working under a lock.
    sys.modules["threading"]._shutdown()
    _release_at_exit()


def _release_at_exit() -> None:
    # Python has already joined the non-daemon threads, so all other threads are daemons. They may still be
    # working under their locks, so those locks are not released. `sys._current_frames` returns the
    # identifiers of real threads, even under gevent.
    must_end_threads = _native.release_at_exit(set(sys._current_frames()))
    _green.run_pending()
    for work in _repeated:
        work()
    if must_end_threads:
        _repeated.clear()
        deadline = time.monotonic() + 5 * _REPEAT_SECONDS
        while _threads & sys._current_frames().keys() and time.monotonic() < deadline:
            time.sleep(0.001)


def raise_pending() -> None:
    """Lets a native wait receive an asynchronous exception, which Python raises only in Python code."""


def warn(message: str) -> None:
    """Logs a warning in the caller's thread."""
    logging.getLogger("leasehold_locks").warning("%s", message)


def warn_once(message: str, key: str | None = None) -> None:
    """Logs a warning unless this process has logged one with the same key, which by default is its text."""
    if (key or message) not in _warned:
        _warned.add(key or message)
        warn(message)


def repeat(work: Callable[[], object]) -> None:
    """Runs `work` every second in each process that uses a client, and at the exit."""
    _repeated.append(work)
    if _started_in == os.getpid():
        _threads.add(_start_thread(_repeat, work))


def later(seconds: float, work: Callable[[], object]) -> None:
    """Runs `work` once in the background. The delay must be shorter than the exit handler's wait."""

    def run(_: None) -> None:
        _green.original("time", "sleep")(seconds)
        if not _green.spawn(work):
            work()
        _threads.discard(thread)

    with suppress(RuntimeError):
        _threads.add(thread := _start_thread(run, None))


def start() -> None:
    """Starts the threads. The native module calls this once in each process."""
    global _started_in
    _green.refuse_eventlet(waits=False)
    _green.note_hub()
    _started_in = os.getpid()
    util: Any = sys.modules.get("multiprocessing.util")
    if hasattr(util, "Finalize"):
        _watch_worker()
        # A worker that is still importing its main module drops its finalizers before it runs.
        util.register_after_fork(_watch_worker, _watch_worker)
    # Python refuses to start threads while it exits. Locks work without these threads.
    with suppress(RuntimeError):
        _threads.add(_start_thread(_serve, logging.getLogger("leasehold_locks")))
        for work in _repeated:
            _threads.add(_start_thread(_repeat, work))


def _start_thread(function: Callable[..., object], argument: object) -> int:
    """Starts a real daemon thread, even if gevent has patched threads to be greenlets."""
    return int(_green.original("_thread", "start_new_thread")(function, (argument,)))


def _repeat(work: Callable[[], object]) -> None:
    while _repeated:
        _green.original("time", "sleep")(_REPEAT_SECONDS)
        if not _green.spawn(work):
            work()


def _serve(logger: logging.Logger) -> None:
    while True:
        events = _native.next_events()[::-1]
        while events:
            if getattr(events[-1], "level", None) == 0:
                return
            # A logging handler or filter that raises must not end this thread. If an error drops a
            # `LoginRequest` unanswered, that login fails.
            with suppress(Exception):
                _handle(logger, events.pop())


def _handle(logger: logging.Logger, event: _native.LogMessage | _native.LoginRequest) -> None:
    if isinstance(event, _native.LogMessage):
        log = partial(logger.log, event.level, "%s", event.text)
        if not _green.spawn(log):
            log()
    elif not _green.spawn(partial(_log_in, event)):
        _start_thread(_log_in, event)


def _log_in(request: _native.LoginRequest) -> None:
    try:
        login = _resolve(request.callback(), None)
        if isinstance(login, tuple) and len(login) == 2:
            request.succeed(_arguments.text("the user", login[0]), _arguments.text("the password", login[1]))
        elif isinstance(login, str):
            request.succeed(None, _arguments.text("the password", login))
        else:
            request.fail(f"the callback returned {type(login).__name__}; return a str, or a (user, password)")
    except BaseException as error:
        request.fail(f"{type(error).__name__}: {error}".encode(errors="replace").decode())


def _resolve(result: Any, loop: "AbstractEventLoop | None") -> Any:
    """Awaits a result that is awaitable: on `loop` if that is running, and otherwise on a new loop."""
    if not isinstance(result, Awaitable):
        return result
    import asyncio

    async def run() -> Any:
        return await result

    if loop is not None and loop.is_running():
        return asyncio.run_coroutine_threadsafe(run(), loop).result()
    # Run the new loop in a real thread. In a greenlet, all other greenlets of the same thread would see it as
    # their running loop.
    return _green.in_thread(asyncio.run, run())


class OnLoop:
    """A credential callback whose coroutines run on an event loop of this process."""

    def __init__(self, callback: Callable[[], Any], loop: "AbstractEventLoop | None") -> None:
        self._callback = callback
        self._loop = loop
        self._pid = os.getpid()

    def __call__(self) -> Any:
        return _resolve(self._callback(), self._loop if self._pid == os.getpid() else None)

    def __reduce__(self) -> tuple[Any, ...]:
        return (OnLoop, (self._callback, None))
