"""Makes context managers of generators."""

from collections.abc import Callable, Generator
from typing import Any, ParamSpec

P = ParamSpec("P")


class _Block:
    def __init__(self, steps: Generator[None]) -> None:
        self._steps = steps

    def __enter__(self) -> None:
        next(self._steps)

    def __exit__(self, _class: object, error: BaseException | None, traceback: Any) -> None:
        if error is None:
            return next(self._steps, None)
        try:
            self._steps.throw(error)
        except BaseException as raised:
            # A generator turns a `StopIteration` that is thrown into it into a `RuntimeError`. That still
            # counts as the original error.
            if raised is not error and not (isinstance(error, StopIteration) and raised.__cause__ is error):
                raise
            error.with_traceback(traceback)


def block(function: Callable[P, Generator[None]]) -> Callable[P, _Block]:
    """Like `contextlib.contextmanager`, but the block's exception is never suppressed.

    The standard decorator assigns to the exception's `__traceback__`, which fails if the exception is
    immutable, such as a frozen dataclass.
    """
    return lambda *args, **kwargs: _Block(function(*args, **kwargs))
