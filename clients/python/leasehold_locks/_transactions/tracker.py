"""Connects a request for a lock to its caller's transactions, and its grant to the work under it."""

import threading
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, ref

from .. import _checks, _closing, _native, _tasks
from . import abandoned, progress
from .progress import Work
from .transaction import Transaction, keeping

# In a call that a task has sent to AnyIO's thread pool, a weak reference to that task.
sender: ContextVar[object] = ContextVar("leasehold_locks.sender", default=None)
# The tasks that stream a response, each with a weak reference to the task of its request.
streams: WeakKeyDictionary[object, object] = WeakKeyDictionary()


def this_task() -> object:
    """Returns a weak reference to the task for which the caller works, if there is one."""
    if not (task := _tasks.current_task()):
        return sender.get()
    # A weak reference stays hashable after the task's end only if it has been hashed before.
    hash(weak := ref(task))
    return (streams and streams.get(task)) or weak


def this_thread() -> object:
    # gevent replaces this function, so it is looked up each time.
    return "thread", threading.get_ident()


class Tracker:
    """The native request calls `started` and `granted`."""

    place = ""
    # If a generator made the request: the id of that generator's frame, and the code, line and thread that
    # resumed it.
    generator: tuple[int, object] | None = None
    # The transactions of `until_commit`, if the request is from there.
    until: list[Transaction] | None = None
    # Why the lock could not be kept, if a hook has failed.
    refusal: str | None = None

    def __init__(
        self, client: _native.Client, kind: str, name: str, protects: bool, is_for_block: bool
    ) -> None:
        self._client, self._kind, self.name, self._is_for_block = client, kind, name, is_for_block
        self._protects = protects and kind != "permits"
        self._keeps = self._protects and kind != "read"

    def started(self, owner: int) -> tuple[list[int], bool]:
        """Returns the fields of the binding's `Within`."""
        if self.refusal and self._keeps and self.until is None:
            raise RuntimeError(self.refusal)
        self._callers = owner, this_task()
        self._own = self.until or keeping((*self._callers, this_thread()))
        if not self._own:
            return [], False
        natives = [each.native for each in self._own if each.native]
        # A failed run may have dropped its session.
        if self._kind == "job" and any(each.keeps_failed_job(self.name) for each in natives):
            abandoned.collect()
        return [each.id for each in natives], self.until is not None

    def granted(self, guard: Any) -> None:
        _closing.note(self._client, guard, is_for_block=self._is_for_block)
        first, *others = guard._hold.acquisitions()
        guard._work = self._enter(*first)
        for each in others:
            self._enter(*each)

    def _enter(self, acquisition: _native.Acquisition, is_new: bool, is_lent: bool) -> Work:
        work = None if is_new else self._find(acquisition.serial)
        if work is None:
            work = Work()
            work.name, work.is_job, work.generator = self.name, self._kind == "job", self.generator
        if is_lent and self.until is None:
            work.lenders = tuple(work.transactions)
            # Only the calls of one request share a task without sharing an owner.
            work.is_borrowed |= work.callers[0] != self._callers[0] and self._callers[1] is not None
        work.acquisition, work.callers = acquisition, self._callers
        work.protects |= self._protects
        work.keeps |= self._keeps
        if is_new or work not in progress.works.get():
            progress.enter(work)
        return work

    def _find(self, serial: int) -> Work | None:
        for transaction in self._own:
            if serial in transaction.works:
                return transaction.works[serial]
        for work in progress.works.get():
            if work.acquisition and work.acquisition.serial == serial:
                return work
        return None

    def check_generators(self, place: str | None) -> None:
        _checks.locate(self, place)
        _checks.interleaved_generators(self, [work for work in progress.current() if work.acquisition])
