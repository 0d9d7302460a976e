"""Detects stops: signals such as SIGTERM, and cancellations of an asyncio task.

A job's function that returns after a stop may not have finished its work.
"""

import os
import sys
from collections.abc import Callable, Generator
from contextlib import ExitStack
from functools import cache, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any

from . import _containment, _contexts, _native, _patching, _service, _system
from ._errors import InvalidInput

if TYPE_CHECKING:
    from asyncio import Task


def declared_by_environment() -> bool | None:
    value = os.environ.get("LEASEHOLD_FINISHES_ON_STOP", "")
    if value.lower() not in ("", "0", "false", "1", "true"):
        raise InvalidInput(f"LEASEHOLD_FINISHES_ON_STOP is {value!r}; use 1, true, 0 or false")
    return value.lower() in ("1", "true") if value else None


@cache
def _count_signals() -> None:
    # Installing a Python signal handler replaces the native handler that counts stops. Every form of
    # `signal.signal` goes through the module `_signal`, so wrap it there to reinstall the counter.
    module: Any = import_module("_signal")
    install = module.signal

    @wraps(install)
    def signal(number: int, handler: object, /) -> object:
        previous = install(number, handler)
        _native.count_stops(number, True)
        return previous

    module.signal = signal
    for name in _system.STOP_SIGNALS:
        _native.count_stops(number := getattr(module, name), callable(module.getsignal(number)))


class Stops:
    """Counts the stop signals and cancellations since a call of a job began.

    A stop that arrives while the call waits for the lock counts too, because the job's function may see it
    and return early.
    """

    def __init__(self, of_job: bool | None, of_client: bool | None, task: "Task[Any] | None") -> None:
        """`of_job` and `of_client` are the `finishes_on_stop` settings of the job and of its client."""
        declared = of_client if of_job is None else of_job
        self.finishes = declared_by_environment() if declared is None else declared
        # `finishes_on_stop=True` on the job itself covers a return, but not `sys.exit(0)` after a signal, so
        # signals must still be counted in that case.
        self._counts_signals = bool(of_job or not self.finishes)
        if self._counts_signals:
            _count_signals()
        self._is_in_doubt = _native.stop_count() > 0 and not self.finishes
        self._task = task
        self._before = self._count()

    def _count(self) -> int:
        signals = _native.stop_count() if self._counts_signals else 0
        return signals + (self._task.cancelling() if self._task else 0)

    def _cancel(self, cancel: Callable[..., bool], *args: Any, **kwargs: Any) -> bool:
        """Wraps the task's `cancel`, so that an exiting `TaskGroup` does not count as a stop.

        Before Python 3.13, a `TaskGroup` that fails in its exit leaves its task marked as cancelled.
        """
        frame = sys._getframe(1)
        while frame.f_back and frame.f_globals.get("__package__") == __package__:
            frame = frame.f_back
        if frame.f_code.co_qualname == "TaskGroup._on_task_done":
            self._before += getattr(frame.f_locals.get("self"), "_exiting", False)
        return cancel(*args, **kwargs)

    @_contexts.block
    def reported_to(self, hold: _native.Hold, place: str, key: str | None) -> Generator[None]:
        try:
            with ExitStack() as stack:
                if self._task and not self.finishes and sys.version_info < (3, 13):
                    stack.enter_context(_patching.wrapped(self._task, "cancel", self._cancel))
                yield
        except BaseException as error:
            is_exit = isinstance(error, SystemExit)
            if _containment.is_from_signal_handler(error) if is_exit else not isinstance(error, Exception):
                hold.note_stop()
            raise
        finally:
            if is_stopped := self._count() > self._before:
                hold.note_stop()
        if is_stopped and self.finishes is None:
            occurrence = f" for `{key}`" if key else ""
            _service.warn(
                f"the job `{hold.name(0)}`{occurrence} returned after a stop, so it counts as failed and may "
                "run again; if a return means finished, set LEASEHOLD_FINISHES_ON_STOP=1 or pass "
                "finishes_on_stop=True, and if the work gave up, raise an exception or pass "
                "finishes_on_stop=False"
            )
        # A signal that arrived before this call began only causes a warning, because a process may survive a
        # signal, and must then be able to finish its jobs.
        elif self._is_in_doubt and not is_stopped:
            _service.warn_once(
                f"the job under {place} began after this process was asked to stop, and counts as done; if "
                "it has returned early, raise an exception instead, and if not, pass finishes_on_stop=True"
            )
