"""Keeps a failure of an optional feature, such as a check, from reaching the application."""

from collections.abc import Callable
from traceback import walk_tb
from typing import Any, ParamSpec, TypeVar

from . import _service, _system

P = ParamSpec("P")
R = TypeVar("R")

_failed: set[str] = set()


def contained(feature: str) -> Callable[[Callable[P, R]], Callable[P, R | None]]:
    """Returns a decorator that keeps a function's exceptions from reaching the application.

    After the first exception it logs a warning, and all functions of this `feature` do nothing and return
    `None`. An exception from a signal handler still propagates.
    """

    def decorate(function: Callable[P, R]) -> Callable[P, R | None]:
        def call(*args: P.args, **kwargs: P.kwargs) -> R | None:
            try:
                return None if feature in _failed else function(*args, **kwargs)
            except Exception as error:
                if is_from_signal_handler(error):
                    raise
                _failed.add(feature)
                _service.warn_once(f"{feature} is switched off: {error!r}", feature)
                return None

        return call

    return decorate


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a signal handler raised `error`, as far as its traceback shows.

    A frame counts as a handler if it runs the current handler of a stop signal, or if it got its caller's
    frame as an argument, because Python passes the interrupted frame to a handler.
    """
    import signal

    handlers = (signal.getsignal(getattr(signal, name)) for name in _system.STOP_SIGNALS)
    codes, caller = [getattr(handler, "__code__", None) for handler in handlers], None
    for frame, _ in walk_tb(error.__traceback__):
        values: list[Any] = list(frame.f_locals.values()) if caller else []
        values += [value[-1] for value in values if type(value) is tuple and value]
        is_ours = frame.f_globals.get("__package__") == __package__
        if frame.f_code in codes or (not is_ours and any(value is caller for value in values)):
            return True
        caller = frame
    return False
