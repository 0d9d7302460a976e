"""Awaits native calls, and implements `async with`."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from . import _native, _system
from ._errors import Lost
from ._lease import Holder
from ._waiters import Waiters

_T = TypeVar("_T")


class _LoopWaiters(Waiters):
    """The native calls that one asyncio loop waits for.

    The loop keeps this object alive through the reader callback, and `_loops` refers to it only weakly. Its
    file descriptors therefore close when the loop does.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self.loop = loop
        _system.add_reader(loop, self.port.fileno(), self.dispatch)


_loops: WeakValueDictionary[int, _LoopWaiters] = WeakValueDictionary()
# The tasks that are inside a `committing` block, each with the cancellations that are postponed until that
# block ends.
_deferred: dict[object, list[Callable[[], None]]] = {}
_watches: WeakValueDictionary[tuple[int, int], "_LossWatch"] = WeakValueDictionary()


def current_task() -> asyncio.Task[Any] | None:
    if asyncio._get_running_loop() is None:
        raise RuntimeError(
            "this lock needs asyncio; under Trio or another loop, use the blocking API in a thread"
        )
    return asyncio.current_task()


def _waiters() -> _LoopWaiters:
    loop = asyncio.get_running_loop()
    waiters = _loops.get(id(loop))
    if waiters is None or waiters.port.inherited:
        waiters = _loops[id(loop)] = _LoopWaiters(loop)
    return waiters


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


async def wait(call: _native.Call | None, default: Any = None) -> Any:
    """Awaits a native call and returns its result, or `default` if `call` is `None`.

    If the result is a guard, it stays in Rust until this task resumes. A task that is cancelled before then
    therefore releases the lock instead of leaking it.
    """
    if call is None:
        return default
    key = None
    try:
        waiters = _waiters()
        future = waiters.loop.create_future()
        key = waiters.add(call, partial(_wake, future))
        if key is not None:
            await future
    except BaseException:
        call.cancel()
        if key is not None:
            waiters.callbacks.pop(key, None)
        raise
    return call.result()


async def receive(read: Callable[[Any], _T], start: Callable[..., _native.Call], *args: object) -> _T:
    """Starts and awaits a call, and undoes it even if an exception arrives before `wait` has begun."""
    call = start(*args)
    try:
        return read(await wait(call))
    except BaseException:
        call.cancel()
        raise


@contextmanager
def committing() -> Iterator[None]:
    """Postpones the cancellation of this task for a lost lock until the block ends.

    Use it around a commit, because cancelling a commit would leave its outcome unknown.
    """
    task = asyncio.current_task()
    is_outermost = task not in _deferred
    _deferred.setdefault(task, [])
    try:
        yield
    finally:
        for cancel in _deferred.pop(task, ()) if is_outermost else ():
            asyncio.get_running_loop().call_soon(cancel)


@contextmanager
def cancelling_on_loss(guard: Holder) -> Iterator[None]:
    """Cancels the block and raises `Lost` when the guard's lock is lost.

    It does nothing if the same lock is already watched for this task, as it is inside the lock's
    `async with`.
    """
    task = asyncio.current_task()
    watch = None if task is None or (id(guard._hold), id(task)) in _watches else _LossWatch(guard, task)
    try:
        yield
    except BaseException as error:
        if watch and (loss := watch.stop()) and isinstance(error, asyncio.CancelledError):
            loss.outcome = "not-applied"
            raise loss from error
        raise
    if watch:
        watch.stop()


class Scope:
    """An asynchronous context manager that holds a lock, and cancels its body when the lock is lost."""

    def __init__(self, request: _native.Request) -> None:
        self._request = request
        self._is_entered = False
        self._watch: _LossWatch | None = None

    def __enter__(self, *_: object) -> None:
        self._request.dismiss()
        raise TypeError("this lock is for asyncio; write `async with`, or use leasehold_locks.connect")

    __exit__ = __enter__

    async def __aenter__(self) -> Any:
        if self._is_entered:
            raise RuntimeError("this context manager is in use; call lock() again for each `async with`")
        self._is_entered, call = True, None
        try:
            self._request.dismiss()
            task = current_task()
            if task is None:
                raise RuntimeError("`async with` needs an asyncio task, which it cancels if the lock is lost")
            guard = await wait(call := self._request.start(task))
            if guard is not None:
                self._watch = _LossWatch(guard, task)
        except BaseException:
            self._is_entered = False
            if call is not None:
                call.cancel()
            raise
        return guard

    async def __aexit__(self, _class: object, exception: BaseException | None, _traceback: object) -> None:
        watch, self._watch, self._is_entered = self._watch, None, False
        if watch is None:
            return
        loss = watch.stop()
        with watch.guard._work:
            watch.guard._end_block()
            release = watch.hold.exit(exception)
            # A coroutine that is being closed cannot await. The release continues without it.
            if not isinstance(exception, GeneratorExit):
                await wait(release)
        if isinstance(exception, Lost):
            watch.guard._leave_block(exception)
        if loss is not None and isinstance(exception, asyncio.CancelledError):
            raise loss from exception


class _LossWatch:
    """Cancels a task when its lock is lost."""

    def __init__(self, guard: Holder, task: asyncio.Task[Any]) -> None:
        self.hold = hold = guard._hold
        self.guard = guard
        self._task = task
        _watches[id(hold), id(task)] = self
        self._cancelling = task.cancelling()
        self._loss: Lost | None = None
        self._waiters = _waiters()
        self._ended = hold.ended(None)
        self._key = None
        if self._ended is not None:
            self._key = self._waiters.add(self._ended, self._cancel)
            if self._key is None:
                self._waiters.loop.call_soon(self._cancel)

    def _check(self) -> None:
        with self.guard._work:
            self.hold.check(None)

    def _cancel(self) -> None:
        # The body may have ended, or have released the lock itself.
        if self._ended is None or self.hold.released:
            return
        if self._task in _deferred:
            _deferred[self._task].append(self._cancel)
            return
        try:
            self._check()
        except Lost as loss:
            self._loss = loss
            self._task.cancel()

    def stop(self) -> Lost | None:
        """Stops watching. Returns the `Lost` error if the task was cancelled only because of the loss."""
        _watches.pop((id(self.hold), id(self._task)), None)
        ended, self._ended = self._ended, None
        if ended is not None:
            ended.cancel()
        if self._key is not None:
            self._waiters.callbacks.pop(self._key, None)
        is_only_reason = self._loss is not None and self._task.uncancel() <= self._cancelling
        if is_only_reason and not self.hold.released:
            try:
                self._check()
            except Lost as loss:
                # Prefer the new error to `self._loss`, because it also reflects a fence that was rolled
                # back by the cancellation.
                return loss
        return self._loss if is_only_reason else None
