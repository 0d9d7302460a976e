"""The guards of one transaction."""

from collections.abc import Hashable
from typing import Any

from .. import _native
from .._errors import Lost


def request_of(lock: object) -> _native.Request:
    """Returns the request in a context manager of either API."""
    request = getattr(lock, "_request", lock)
    if not isinstance(request, _native.Request):
        raise TypeError(
            f'expected a lock such as locks.mutex("a").lock(timeout=5), not {type(lock).__name__}'
        )
    request.dismiss()
    return request


def old_snapshot(remedy: str) -> RuntimeError:
    return RuntimeError(
        f"under REPEATABLE READ, this transaction can read rows from before the lock; {remedy}"
    )


class Guards:
    def __init__(self) -> None:
        self._guards: dict[Hashable, Any] = {}

    def __bool__(self) -> bool:
        return bool(self._guards)

    def find(self, request: _native.Request) -> Any:
        """Returns the guard of an equal request, or `None`. Raises `Lost` if that guard has ended."""
        if (guard := self._guards.get(request.key)) is not None:
            guard.check()
        return guard

    def add(self, request: _native.Request, guard: Any) -> None:
        self._guards[request.key or object()] = guard

    def check(self) -> None:
        for guard in self._guards.values():
            guard._check_before_commit()

    def release(self) -> list[_native.Call]:
        """Starts the releases. A loss is only logged, because the work may have committed."""
        guards, self._guards = self._guards, {}
        return [call for guard in guards.values() if (call := guard._hold.exit(Lost())) is not None]
