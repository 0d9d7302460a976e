"""The locks for asyncio. The classes are those of `leasehold_locks`, with `async with` and `await`.

    locks = leasehold_locks.aio.connect("redis://localhost")
    async with locks.mutex("stock/42").lock(timeout=5) as guard:
        ...

A client belongs to no event loop, and its locks are renewed even while a loop is blocked. A task that is
cancelled while it waits leaves no claim. If a lock is lost, `async with` cancels its body and raises `Lost`.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any, Self, Unpack, overload

from . import _arguments, _records, _unstored
from ._arguments import EngineOptions, Options, Seconds
from ._asyncio import Scope, current_task, receive, wait
from ._base import (
    BaseClient,
    BaseElection,
    BaseMutex,
    BasePool,
    BaseSemaphore,
    Credentials,
    Handle,
    Purpose,
    Reservable,
)
from ._lease import BaseCampaign, BaseTerm, Lease, Leases, MemberLease
from ._records import Leader, Queue, Reservation, Run
from ._service import OnLoop

__all__ = [
    "All",
    "Campaign",
    "Client",
    "Election",
    "Guard",
    "Guards",
    "Mutex",
    "Pool",
    "PoolGuard",
    "RwLock",
    "Semaphore",
    "Term",
    "connect",
]


def connect(
    url: str | Callable[[], str],
    *,
    options: EngineOptions | None = None,
    ttl: Seconds | None = None,
    owner: str | None = None,
    credentials: Credentials | None = None,
    require: Purpose | None = None,
    finishes_on_stop: bool | None = None,
) -> "Client":
    """Returns a client; see `leasehold_locks.connect`. It does no I/O, so it is not awaited.

    If `credentials` is a coroutine function, it runs on the event loop that calls `connect`. If there is no
    such loop, or it has stopped, it runs on a new loop.
    """
    if callable(credentials):
        credentials = OnLoop(credentials, asyncio._get_running_loop())
    finishes = _arguments.optional_flag("finishes_on_stop", finishes_on_stop)
    return Client._create(url, ttl, owner, credentials, require, finishes, options)


async def _acquire(handle: Handle, kind: tuple[Any, ...], timeout: Seconds | None, guard_class: type) -> Any:
    task = current_task()
    call = handle._request(kind, timeout, "none", guard_class).start(task)
    try:
        _unstored.protect(guard := await wait(call), at_least=handle._terms.at_least)
    except BaseException:
        call.cancel()
        raise
    return guard


class Guard(Lease):
    """A held lock. Any task may release it."""

    async def release(self) -> None:
        """See `leasehold_locks.Guard.release`. If the task is cancelled, the release continues."""
        with self._work:
            self._end_block()
            await wait(self._hold.release())


class PoolGuard(Guard, MemberLease):
    """A held member of a pool."""


class Guards(Leases):
    """Several held mutexes: a sequence of their leases, in the order in which they were named."""

    async def release(self) -> None:
        """Releases all of them; see `Guard.release`."""
        with self._work:
            self._end_block()
            await wait(self._hold.release())


class _Reservations(Reservable):
    async def extend_reservation(
        self, token: int | None = None, duration: Seconds | None = None, *, owner_id: str | None = None
    ) -> float:
        """Extends the reservation with this token or id; see `leasehold_locks.Mutex.extend_reservation`."""
        return int(await wait(self._extend_reservation(token, duration, owner_id))) / 1000

    async def end_reservation(self, token: int | None = None, *, owner_id: str | None = None) -> bool:
        """Ends the reservation with this token or id; see `leasehold_locks.Mutex.end_reservation`."""
        return _records.flag(await wait(self._end_reservation(token, owner_id)))

    async def reservations(self, *, owner_id: str | None = None) -> list[Reservation]:
        """Reads the lock's reservations, or only that of this id. They can change at any time."""
        return _records.reservations(await wait(self._reservations(owner_id)))

    def work_under(
        self, token: int | None = None, *, owner_id: str | None = None, timeout: Seconds | None = None
    ) -> AbstractAsyncContextManager[Guard, None]:
        """See `leasehold_locks.Mutex.work_under`. The end of the reservation cancels the body."""
        return Scope(self._work_under(token, owner_id, timeout, Guard))


class Mutex(BaseMutex, _Reservations):
    """A lock with one holder at a time. It is reentrant only with `reentrant=True`."""

    def lock(self, timeout: Seconds | None = None) -> AbstractAsyncContextManager[Guard, None]:
        """Returns a context manager that holds the lock.

        Args:
            timeout: How long to wait for it: by default without a limit, and with 0 not at all.

        Raises:
            Busy: On entry, if the lock is still taken when the timeout ends.
            RuntimeError: On entry without a timeout, if this task already holds the lock.
            Lost: The hold ended early. The body is cancelled first, as by `asyncio.timeout`.
        """
        return Scope(self._request(("mutex",), timeout, "raise", Guard))

    async def acquire(self, timeout: Seconds | None = None) -> Guard | None:
        """Returns a guard that you must release, or `None` if the lock is still taken after `timeout`.

        Raises:
            RuntimeError: The calling statement does not store the guard. At a module's top level and outside
                loops, such a lock is held until the process ends instead.
        """
        guard: Guard | None = await _acquire(self, ("mutex",), timeout, Guard)
        return guard

    async def locked(self) -> bool:
        """Asks the engine whether any client holds the lock. That can change at any time."""
        return bool(await wait(self._locked(("mutex",))))

    async def reserve(
        self, duration: Seconds, *, timeout: Seconds | None = 0, owner_id: str | None = None
    ) -> int | None:
        """Takes the lock for this long without a guard; see `leasehold_locks.Mutex.reserve`."""
        return await receive(_records.reserved_token, self._reserve, duration, timeout, owner_id)


class RwLock(Handle):
    """A lock for many readers or one writer.

    A reader queues behind a waiting writer, so a task that asks for a read lock while it already holds it
    can deadlock.
    """

    def read(self, timeout: Seconds | None = None) -> AbstractAsyncContextManager[Guard, None]:
        """Returns a context manager that holds shared access; see `Mutex.lock`."""
        return Scope(self._request(("read",), timeout, "raise", Guard))

    def write(self, timeout: Seconds | None = None) -> AbstractAsyncContextManager[Guard, None]:
        """Returns a context manager that holds exclusive access; see `Mutex.lock`."""
        return Scope(self._request(("write",), timeout, "raise", Guard))

    async def acquire_read(self, timeout: Seconds | None = None) -> Guard | None:
        """Acquires shared access; see `Mutex.acquire`."""
        guard: Guard | None = await _acquire(self, ("read",), timeout, Guard)
        return guard

    async def acquire_write(self, timeout: Seconds | None = None) -> Guard | None:
        """Acquires exclusive access; see `Mutex.acquire`."""
        guard: Guard | None = await _acquire(self, ("write",), timeout, Guard)
        return guard

    async def locked(self) -> bool:
        """Asks the engine whether the lock has a reader or a writer. That can change at any time."""
        return bool(await wait(self._locked(("write",))))


class Semaphore(BaseSemaphore, _Reservations):
    """A lock with a fixed number of permits. A fence cannot check their tokens."""

    def lock(
        self, timeout: Seconds | None = None, *, permits: int = 1
    ) -> AbstractAsyncContextManager[Guard, None]:
        """Returns a context manager that holds this many permits; see `Mutex.lock`."""
        return Scope(self._request(self._kind(permits), timeout, "raise", Guard))

    async def acquire(self, timeout: Seconds | None = None, *, permits: int = 1) -> Guard | None:
        """Acquires this many permits together; see `Mutex.acquire`."""
        guard: Guard | None = await _acquire(self, self._kind(permits), timeout, Guard)
        return guard

    async def locked(self) -> bool:
        """Asks the engine whether no permit is free. That can change at any time."""
        return bool(await wait(self._locked(self._kind(1))))

    async def reserve(
        self, duration: Seconds, *, timeout: Seconds | None = 0, permits: int = 1, owner_id: str | None = None
    ) -> int | None:
        """Reserves this many permits under one token; see `leasehold_locks.Mutex.reserve`."""
        return await receive(
            _records.reserved_token, self._reserve, duration, timeout, owner_id, self._kind(permits)
        )


class Pool(BasePool, _Reservations):
    """Any free one of several mutexes. Waiters with the same members are served in order."""

    def lock(self, timeout: Seconds | None = None) -> AbstractAsyncContextManager[PoolGuard, None]:
        """Returns a context manager that holds one member; see `Mutex.lock`."""
        return Scope(self._request(self._kind, timeout, "raise", PoolGuard))

    async def acquire(self, timeout: Seconds | None = None) -> PoolGuard | None:
        """Acquires one member; see `Mutex.acquire`."""
        guard: PoolGuard | None = await _acquire(self, self._kind, timeout, PoolGuard)
        return guard

    async def locked(self) -> bool:
        """Asks the engine whether no member is free. That can change at any time."""
        return bool(await wait(self._locked(self._kind)))

    async def reserve(
        self, duration: Seconds, *, timeout: Seconds | None = 0, owner_id: str | None = None
    ) -> tuple[str, int] | None:
        """Reserves a member, and returns it with its token; see `leasehold_locks.Pool.reserve`."""
        return await receive(_records.reserved_member, self._reserve, duration, timeout, owner_id)

    def work_under(
        self, token: int | None = None, *, owner_id: str | None = None, timeout: Seconds | None = None
    ) -> AbstractAsyncContextManager[PoolGuard, None]:
        """Returns a context manager for work on the member of this id; see `Mutex.work_under`."""
        return Scope(self._work_under(token, owner_id, timeout, PoolGuard))


class All(Handle):
    """Mutexes that are held together or not at all. Callers that list them in any order cannot deadlock."""

    def lock(self, timeout: Seconds | None = None) -> AbstractAsyncContextManager[Guards, None]:
        """Returns a context manager that holds all of them; see `Mutex.lock`."""
        return Scope(self._request(("all",), timeout, "raise", Guards))

    async def acquire(self, timeout: Seconds | None = None) -> Guards | None:
        """Acquires all of them; see `Mutex.acquire`."""
        guards: Guards | None = await _acquire(self, ("all",), timeout, Guards)
        return guards

    async def locked(self) -> bool:
        """Asks the engine whether any of them is held. That can change at any time."""
        return bool(await wait(self._locked(("all",))))


class Term(BaseTerm):
    """One period in which this process leads. Its token is the term's number."""

    async def wait_ended(self, timeout: Seconds | None = None) -> bool:
        """Waits until this process no longer leads. Returns false if it still does after `timeout`."""
        return bool(await wait(self._hold.ended(_arguments.seconds("timeout", timeout)), default=True))


class Campaign(BaseCampaign):
    """A candidacy in an election, which retries through outages.

    Without `at_most`, it becomes a candidate again each time that it loses the leadership.
    """

    @property
    def term(self) -> Term | None:
        """The current term, if this process leads now. It does no I/O."""
        return self._hold.term(Term)

    async def elected(self, timeout: Seconds | None = None) -> Term:
        """Waits until this process leads. After `timeout` it raises `Busy`, and remains a candidate."""
        term: Term = await wait(self._hold.elected(Term, _arguments.seconds("timeout", timeout)))
        return term

    async def resign(self) -> None:
        """Gives up the leadership, or leaves the queue, until `stand` is called.

        Stop the leader's work first.
        """
        await wait(self._hold.resign())


class Election(BaseElection):
    """A leader election. The leader is the holder of the mutex with this name."""

    def campaign(self, address: str) -> AbstractAsyncContextManager[Campaign, None]:
        """Returns a context manager that stands for election, and resigns on exit.

        The end of a term does not cancel the body; see `Term.is_current` and `Term.wait_ended`.
        """
        return Scope(self._campaign(address, Campaign))

    async def leader(self) -> Leader | None:
        """Returns the current leader, if there is one. The answer may be out of date when it arrives."""
        return _records.leader(await wait(self._leader()))

    @overload
    async def next_leader(self, after: int | None = None, timeout: None = None) -> Leader: ...
    @overload
    async def next_leader(
        self, after: int | None = None, timeout: Seconds | None = None
    ) -> Leader | None: ...
    async def next_leader(self, after: int | None = None, timeout: Seconds | None = None) -> Leader | None:
        """Waits for a leader whose token is not `after`. Returns `None` after `timeout`."""
        return _records.leader(await wait(self._next_leader(after, timeout)))


class Client(BaseClient):
    """A client of one engine; see `connect`. Event loops can share it, and `async with` closes it."""

    def mutex(self, name: str, **options: Unpack[Options]) -> Mutex:
        """Returns the mutex with this name, of 1 to 255 bytes. See `Options` for the keywords."""
        return Mutex(self._native, [_arguments.name(name)], options)

    def rwlock(self, name: str, **options: Unpack[Options]) -> RwLock:
        """Returns the reader/writer lock with this name."""
        return RwLock(self._native, [_arguments.name(name)], options)

    def semaphore(self, name: str, permits: int, **options: Unpack[Options]) -> Semaphore:
        """Returns the semaphore with this name. All of its users must give the same number of permits."""
        return Semaphore(self._native, name, permits, options)

    def pool(self, name: str, members: Iterable[str | int], **options: Unpack[Options]) -> Pool:
        """Returns a pool of 1 to 1,024 members, each of which is the mutex `NAME/MEMBER`."""
        return Pool(self._native, name, members, options)

    def all(self, names: Iterable[str], **options: Unpack[Options]) -> All:
        """Returns a handle that locks these mutexes together."""
        return All(self._native, _arguments.names(names), options)

    def election(
        self,
        name: str,
        *,
        ttl: Seconds | None = None,
        grace: Seconds | None = None,
        fenced: bool = False,
        keep_trying: bool = False,
        at_most: Seconds | None = None,
    ) -> Election:
        """Returns the election with this name; see `leasehold_locks.Client.election`."""
        return Election(
            self._native, name, grace, keep_trying, {"ttl": ttl, "fenced": fenced, "at_most": at_most}
        )

    async def inspect(self, prefix: str = "") -> list[Queue]:
        """Lists the locks that have holders or waiters and whose names start with `prefix`, by name."""
        return _records.queues(await wait(self._inspect(prefix)))

    async def history(self, name: str) -> list[Run]:
        """Returns the recent runs of a job, oldest first; see `exclusive`."""
        return _records.runs(await wait(self._ask_job("history", name)))

    async def forget(self, name: str) -> bool:
        """Removes a job's history, so that its next call runs. Returns whether there was one."""
        return _records.flag(await wait(self._ask_job("forget", name)))

    async def close(self, timeout: Seconds | None = 5) -> None:
        """Releases the client's locks and disconnects; see `leasehold_locks.Client.close`."""
        await wait(self._close(timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
