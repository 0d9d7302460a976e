"""What differs between Unix and Windows."""

import os
import re
import sys
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, Future

STOP_SIGNALS = ("SIGINT", "SIGBREAK") if sys.platform == "win32" else ("SIGINT", "SIGTERM", "SIGQUIT")


def register_at_fork(**handlers: Callable[[], object]) -> None:
    if sys.platform != "win32":
        os.register_at_fork(**handlers)


def has_windows_root(path: str) -> bool:
    """Whether a URL's path begins with a drive or a backslash, on Windows."""
    return sys.platform == "win32" and re.match(r"(?i)[a-z](:|%3A)|\\|%5C", path) is not None


def add_reader(loop: "AbstractEventLoop", descriptor: int, callback: Callable[[], None]) -> None:
    """Runs `callback` whenever bytes arrive on a socket, until the loop closes.

    On Windows' default loop, some of the bytes have already been read and discarded when `callback` runs.
    """
    try:
        loop.add_reader(descriptor, callback)
    except NotImplementedError:
        _ProactorReader(loop, descriptor, callback).receive()


class _ProactorReader:
    """Emulates `add_reader` on Windows' default loop, which can receive from a socket but cannot watch one.

    It drives `sock_recv` without a task. A shutdown cancels all tasks and then waits while they release their
    locks, and this reader must still be running to report those releases.
    """

    def __init__(self, loop: "AbstractEventLoop", descriptor: int, callback: Callable[[], None]) -> None:
        import socket

        self._loop = loop
        self._callback = callback
        self._socket = socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM)
        self._socket.setblocking(False)
        weakref.finalize(self, self._socket.close).atexit = False

    def receive(self) -> None:
        self._receiving = self._loop.sock_recv(self._socket, 16)
        try:
            self._receiving.send(None).add_done_callback(self._on_received)
        except StopIteration:
            self._loop.call_soon(self._on_received)

    def _on_received(self, future: "Future[bytes] | None" = None) -> None:
        if future is None or not future.cancelled():
            try:
                self._callback()
            finally:
                self.receive()
