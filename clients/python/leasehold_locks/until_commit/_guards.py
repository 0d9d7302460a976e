"""What `until_commit` needs for both ORMs."""

from .. import _native


def request_of(lock: object) -> _native.Request:
    """Returns the native request behind the result of `lock()`, from the blocking or the asyncio API."""
    request = getattr(lock, "_request", lock)
    if not isinstance(request, _native.Request) or not request.tracker:
        raise TypeError(
            f'expected a lock such as locks.mutex("a").lock(timeout=5), not {type(lock).__name__}'
        )
    request.dismiss()
    return request


def old_snapshot(remedy: str) -> RuntimeError:
    return RuntimeError(
        f"under REPEATABLE READ, this transaction can read rows from before the lock; {remedy}"
    )
