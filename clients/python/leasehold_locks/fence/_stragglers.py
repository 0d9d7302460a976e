"""Detects asyncio tasks that outlive the fenced block in which they were started.

For example, when one task of `asyncio.gather` fails, the block ends while the other tasks keep running.
"""

from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

from .. import _checks
from .._tasks import current_task

# The blocks that this context is in, or was in when it was copied for a task.
_blocks: ContextVar[tuple["Block", ...]] = ContextVar("leasehold_locks.blocks", default=())


def _loans(handle: Any) -> object:
    """Returns statistics of the connection's psycopg pool, which change when the pool lends a connection.

    Returns `None` unless `handle` is a connection that such a pool has lent out.
    """
    pool = getattr(handle, "_pool", None)
    return (
        tuple(map(pool.get_stats().get, ("requests_num", "usage_ms")))
        if pool and hasattr(pool, "get_stats")
        else None
    )


class Block:
    """A fenced block on a connection or session, which its caller may use again afterwards."""

    def __init__(self, handle: object) -> None:
        self.handle = handle
        self.is_over = self.has_failed = False
        self.loans = _loans(handle)
        self.users: WeakSet[object] = WeakSet()

    def __enter__(self) -> None:
        self._token = _blocks.set((*(block for block in _blocks.get() if block.handle is not None), self))

    def __exit__(self, _class: object, exception: BaseException | None, _traceback: object) -> None:
        self.is_over, self.has_failed = True, exception is not None
        others = tuple(block for block in _blocks.get() if block is not self)
        try:
            _blocks.reset(self._token)
            _blocks.set(others)
        except ValueError:
            # The block is ending in a different context than it began in, so it cannot be removed from the
            # original one. Disable it, or `refuse_straggler` would mistake that context for a task that has
            # outlived the block.
            self.handle = None


def refuse_straggler(handle: object) -> None:
    """Refuses a task that was started inside a block, and uses its connection or session afterwards."""
    block = next((block for block in reversed(_blocks.get()) if block.handle is handle), None)
    if block is None:
        return
    if not block.is_over:
        if task := current_task():
            block.users.add(task)
        return
    refusal = RuntimeError(
        "a task that was started inside a fence uses its connection after the block, which is not fenced; "
        "wait for such tasks inside the block, as asyncio.TaskGroup does, or start an independent one with "
        "context=contextvars.Context()"
    )
    may_have_borrowed = _loans(handle) not in (None, block.loans)
    # The failed block's other work has been rolled back, so this task's part must not take effect. Refuse it,
    # unless the task may have borrowed the connection from the pool anew.
    if block.has_failed and not may_have_borrowed:
        raise refusal
    if not may_have_borrowed or current_task() in block.users:
        _checks.late_task(refusal)
