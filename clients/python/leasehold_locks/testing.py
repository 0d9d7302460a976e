"""Aids for the tests of your own code. They need no server, and never sleep.

    def test_a_busy_order_is_refused(isolated_locks):
        with isolated_locks.busy("order/42"):
            assert client.post("/orders/42").status_code == 409

pytest finds the fixture `isolated_locks` by itself. With unittest, use `self.enterContext(isolated())`.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Literal

from . import _arguments, _hooks, _native
from ._errors import Closed
from ._sync import Client

__all__ = ["IsolatedLocks", "isolated"]

_Fault = Literal["busy", "lost", "unreachable"]


class IsolatedLocks(Client):
    """A client of a test's engine, which also causes faults; see `isolated`.

    A fault begins when you call its method. It lasts until the end of the `with` block if you use the result
    in one, and otherwise until the end of the test.
    """

    _isolation: int | None
    _faults: dict[str | None, _Fault | None]

    def busy(self, name: str) -> AbstractContextManager[object]:
        """Makes another client take this lock over. A wait for it with any timeout then ends at once."""
        return self._begin(_arguments.name(name), "busy")

    def lost(self, name: str) -> AbstractContextManager[object]:
        """Makes this lock's holders lose it now, and each new holder as soon as it has acquired it."""
        return self._begin(_arguments.name(name), "lost")

    def unreachable(self, name: str | None = None) -> AbstractContextManager[object]:
        """Makes the requests for this lock, or for all locks, raise `Unavailable` at once."""
        return self._begin(None if name is None else _arguments.name(name), "unreachable")

    def _begin(self, name: str | None, fault: _Fault) -> AbstractContextManager[object]:
        end = ExitStack()
        end.callback(self._set, name, self._faults.get(name))
        self._set(name, fault)
        return end

    def _set(self, name: str | None, fault: _Fault | None) -> None:
        if self._isolation is None:
            raise Closed("the test of these locks has ended; use the current test's")
        self._faults[name] = fault
        _native.set_fault(self._isolation, name, fault).wait()


@contextmanager
def isolated() -> Iterator[IsolatedLocks]:
    """Sends every client of this process to one new engine in memory, whatever its URL.

    That includes clients and decorators that were created earlier, when a module was imported. The engine's
    locks and job records are discarded when the block ends. Other processes do not see them.
    """
    # A counter would begin again with a second import of this module.
    isolation = int.from_bytes(os.urandom(7)) + 1
    locks = IsolatedLocks._create("memory:", None, None, None, None)
    locks._isolation, locks._faults = isolation, {}
    outer = _native.isolate(isolation)
    try:
        yield locks
    finally:
        locks._isolation = None
        _native.isolate(outer)
        _native.close_test_engine(isolation).wait()


if "pytest" in sys.modules:
    import pytest

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup() -> None:
        """Installs the hooks before any fixture runs, so that its transaction is known as the test's."""
        _hooks.install()

    @pytest.fixture
    def isolated_locks() -> Iterator[IsolatedLocks]:
        """Gives all clients new locks and job records for this test; see `isolated`."""
        with isolated() as locks:
            yield locks
