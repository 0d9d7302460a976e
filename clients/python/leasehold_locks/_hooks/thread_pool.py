"""Makes the calls that a task sends to AnyIO's thread pool count as that task.

FastAPI runs the `def` dependencies, the route and the background tasks of one request in that way, each in a
copy of the task's context.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any

from .. import _tasks
from .._transactions import progress
from .._transactions.tracker import sender, streams, this_task
from .._transactions.transaction import keeping


def install() -> None:
    _wrap_calls()
    _wrap_streams()


def _wrap_calls() -> None:
    from anyio import CapacityLimiter, to_thread
    from anyio.lowlevel import RunVar

    run_sync, works = to_thread.run_sync, progress.works
    of_holders: RunVar[CapacityLimiter] = RunVar("leasehold_locks.holders")

    def choose_limiter() -> CapacityLimiter | None:
        """All of the pool's threads may be waiting for a lock that this task has, so it must not need one."""
        # A task makes one call at a time, but it can start any number of tasks that inherit its context.
        if keeping([this_task()]):
            return CapacityLimiter(1)
        if not any(work.protects or work.transactions for work in progress.current()):
            return None
        if (limiter := of_holders.get(None)) is None:
            of_holders.set(
                limiter := CapacityLimiter(to_thread.current_default_thread_limiter().total_tokens)
            )
        return limiter

    @wraps(run_sync)
    async def run_for_task(func: Callable[..., Any], *args: Any, **options: Any) -> Any:
        if _tasks.current_task() is None:
            return await run_sync(func, *args, **options)
        if works.get() and options.get("limiter") is None:
            options["limiter"] = choose_limiter()
        before = after = works.get()
        weak = this_task()

        def call() -> Any:
            nonlocal after
            sender.set(weak)
            try:
                return func(*args)
            finally:
                after = works.get()

        try:
            return await run_sync(call, **options)
        finally:
            if after is not before:
                works.set(after)

    vars(to_thread)["run_sync"] = run_for_task


def _wrap_streams() -> None:
    """Starlette may stream a response from another task, while that of the request waits for it."""
    from starlette.responses import StreamingResponse

    respond, stream = StreamingResponse.__call__, StreamingResponse.stream_response

    @wraps(respond)
    async def call(self: Any, *args: Any, **kwargs: Any) -> None:
        self._leasehold_task = this_task()
        await respond(self, *args, **kwargs)

    @wraps(stream)
    async def stream_response(self: Any, *args: Any, **kwargs: Any) -> None:
        if task := _tasks.current_task():
            streams[task] = getattr(self, "_leasehold_task", None)
        await stream(self, *args, **kwargs)

    for name, wrapper in ("__call__", call), ("stream_response", stream_response):
        setattr(StreamingResponse, name, wrapper)
