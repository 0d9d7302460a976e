"""The API for threads and greenlets. `aio.py` has the same classes for asyncio."""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack, overload

from . import _arguments, _native, _records, _unstored
from ._arguments import EngineOptions, Options, Seconds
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
from ._lock import Lock
from ._records import Leader, Queue, Reservation, Run

if TYPE_CHECKING:
    from . import aio

_T = TypeVar("_T")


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
    """Returns a client of the engine that a URL names. It connects at its first use in each process.

    Args:
        url: Such as `sqlite:`, `redis://HOST`, `postgres://USER@HOST/DATABASE` or `config:PATH`; or a
            function that returns one, which is called for each connection.
        options: The engine's options, such as `{"schema": "leasehold"}`, as if they were in the URL. One that
            is unknown or contradicts the URL raises `InvalidInput`.
        ttl: The TTL of locks that do not set their own; 30 seconds by default.
        owner: The label that `inspect` shows for this client's claims; `host:pid` by default.
        credentials: A function or coroutine function that returns the password or token, or a tuple of a
            user and a password. It runs in a thread of its own: before the first connection, after the
            server has refused its result, and for a new connection if that result is older than 30 seconds.
            The text of its exceptions is shown in errors, so it must not contain a secret.
        require: With `"correctness"`, the first use raises `Unsupported` on an engine that can lose locks.
        finishes_on_stop: Whether a job that returns after a signal or a cancellation has finished, unless the
            job says otherwise. The default is `LEASEHOLD_FINISHES_ON_STOP`, or else false.
    """
    finishes = _arguments.optional_flag("finishes_on_stop", finishes_on_stop)
    return Client._create(url, ttl, owner, credentials, require, finishes, options)


def _wait(call: _native.Call | None, default: Any = None) -> Any:
    return default if call is None else call.wait()


def _receive(read: Callable[[Any], _T], start: Callable[..., _native.Call], *args: object) -> _T:
    call = start(*args)
    try:
        return read(call.wait())
    except BaseException:
        # A signal handler can raise its exception just after `wait` has returned a reservation.
        call.cancel()
        raise


def _acquire(handle: Handle, kind: tuple[Any, ...], timeout: Seconds | None, guard_class: type) -> Any:
    call = handle._request(kind, timeout, "none", guard_class).start()
    try:
        _unstored.protect(guard := call.wait(), at_least=handle._terms.at_least)
    except BaseException:
        call.cancel()
        raise
    return guard


class Guard(Lease):
    """A held lock. Any thread may release it. In a forked child it is invalid, and releases nothing."""

    def release(self) -> None:
        """Releases the lock and waits for the engine to confirm it. A second call does nothing.

        If an open transaction has written under the lock, the release follows that transaction's end.

        Raises:
            Lost: The hold had already ended, so the work may have overlapped with another holder's.
            Unavailable: The engine did not confirm the release, which is retried in the background.
        """
        with self._work:
            self._end_block()
            _wait(self._hold.release())


class PoolGuard(Guard, MemberLease):
    """A held member of a pool."""


class Guards(Leases):
    """Several held mutexes: a sequence of their leases, in the order in which they were named."""

    def release(self) -> None:
        """Releases all of them; see `Guard.release`."""
        with self._work:
            self._end_block()
            _wait(self._hold.release())


class _Reservations(Reservable):
    """The calls that name a reservation by its `token` or its `owner_id`. A pool takes only the id."""

    def extend_reservation(
        self, token: int | None = None, duration: Seconds | None = None, *, owner_id: str | None = None
    ) -> float:
        """Makes the reservation with this token or id last at least `duration` from now, from any process.

        It never shortens a reservation, and returns about how many seconds are left.

        Raises:
            Lost: The reservation has expired or was ended.
        """
        return int(self._extend_reservation(token, duration, owner_id).wait()) / 1000

    def end_reservation(self, token: int | None = None, *, owner_id: str | None = None) -> bool:
        """Ends the reservation with this token or id, from any process. Returns whether it was found.

        A guard that works under it is lost, and keeps the lock taken until its block ends. The call waits for
        that, unless the guard belongs to this process.
        """
        return _records.flag(self._end_reservation(token, owner_id).wait())

    def reservations(self, *, owner_id: str | None = None) -> list[Reservation]:
        """Reads the lock's reservations, or only that of this id. They can change at any time."""
        return _records.reservations(self._reservations(owner_id).wait())

    def work_under(
        self, token: int | None = None, *, owner_id: str | None = None, timeout: Seconds | None = None
    ) -> AbstractContextManager[Guard, None]:
        """Returns a context manager that holds a guard under the reservation with this token or id.

        The guard has the reservation's token, and keeps it from expiring. Leaving the block does not end the
        reservation. Blocks under one reservation take turns, and `timeout` is the wait for the previous one.

        Raises:
            Lost: The reservation had expired or was ended, on entry or during the block.
            Busy: On entry, if other work is still running under it when the timeout ends.
        """
        return self._work_under(token, owner_id, timeout, Guard)


class Mutex(BaseMutex, _Reservations):
    """A lock with one holder at a time. It is reentrant only with `reentrant=True`."""

    def lock(self, timeout: Seconds | None = None) -> AbstractContextManager[Guard, None]:
        """Returns a context manager that holds the lock.

        Args:
            timeout: How long to wait for it: by default without a limit, and with 0 not at all.

        Raises:
            Busy: On entry, if the lock is still taken when the timeout ends.
            RuntimeError: On entry without a timeout, if this thread already holds the lock.
            Lost: On exit, if the hold ended early and no other exception is propagating.
        """
        return self._request(("mutex",), timeout, "raise", Guard)

    def acquire(self, timeout: Seconds | None = None) -> Guard | None:
        """Returns a guard that you must release, or `None` if the lock is still taken after `timeout`.

        Raises:
            RuntimeError: The calling statement does not store the guard. At a module's top level and outside
                loops, such a lock is held until the process ends instead.
        """
        guard: Guard | None = _acquire(self, ("mutex",), timeout, Guard)
        return guard

    def locked(self) -> bool:
        """Asks the engine whether any client holds the lock. That can change at any time."""
        return bool(self._locked(("mutex",)).wait())

    def as_lock(self) -> Lock:
        """Returns this mutex as a picklable object with the methods of `threading.Lock`, as for Dask."""
        return Lock(self)

    def reserve(
        self, duration: Seconds, *, timeout: Seconds | None = 0, owner_id: str | None = None
    ) -> int | None:
        """Takes the lock for this long without a guard. Returns its fencing token, or `None` if it is busy.

        Nothing renews a reservation, and it outlasts this process. The engine must have minimum holds.

        Args:
            duration: How long the reservation lasts, from the grant.
            timeout: How long to wait in the queue: by default not at all, and with `None` without a limit.
            owner_id: An id of 1 to 200 bytes, with which any process can name the reservation. If the id has
                one already, that is extended and keeps its token. An interrupted or failed call never
                withdraws a grant that has an id, so repeat the call or end the reservation.
        """
        return _receive(_records.reserved_token, self._reserve, duration, timeout, owner_id)


class RwLock(Handle):
    """A lock for many readers or one writer.

    A reader queues behind a waiting writer, so a thread that asks for a read lock while it already holds it
    can deadlock.
    """

    def read(self, timeout: Seconds | None = None) -> AbstractContextManager[Guard, None]:
        """Returns a context manager that holds shared access; see `Mutex.lock`."""
        return self._request(("read",), timeout, "raise", Guard)

    def write(self, timeout: Seconds | None = None) -> AbstractContextManager[Guard, None]:
        """Returns a context manager that holds exclusive access; see `Mutex.lock`."""
        return self._request(("write",), timeout, "raise", Guard)

    def acquire_read(self, timeout: Seconds | None = None) -> Guard | None:
        """Acquires shared access; see `Mutex.acquire`."""
        guard: Guard | None = _acquire(self, ("read",), timeout, Guard)
        return guard

    def acquire_write(self, timeout: Seconds | None = None) -> Guard | None:
        """Acquires exclusive access; see `Mutex.acquire`."""
        guard: Guard | None = _acquire(self, ("write",), timeout, Guard)
        return guard

    def locked(self) -> bool:
        """Asks the engine whether the lock has a reader or a writer. That can change at any time."""
        return bool(self._locked(("write",)).wait())


class Semaphore(BaseSemaphore, _Reservations):
    """A lock with a fixed number of permits. A fence cannot check their tokens."""

    def lock(
        self, timeout: Seconds | None = None, *, permits: int = 1
    ) -> AbstractContextManager[Guard, None]:
        """Returns a context manager that holds this many permits; see `Mutex.lock`."""
        return self._request(self._kind(permits), timeout, "raise", Guard)

    def acquire(self, timeout: Seconds | None = None, *, permits: int = 1) -> Guard | None:
        """Acquires this many permits together; see `Mutex.acquire`."""
        guard: Guard | None = _acquire(self, self._kind(permits), timeout, Guard)
        return guard

    def locked(self) -> bool:
        """Asks the engine whether no permit is free. That can change at any time."""
        return bool(self._locked(self._kind(1)).wait())

    def reserve(
        self, duration: Seconds, *, timeout: Seconds | None = 0, permits: int = 1, owner_id: str | None = None
    ) -> int | None:
        """Reserves this many permits under one token; see `Mutex.reserve`."""
        return _receive(
            _records.reserved_token, self._reserve, duration, timeout, owner_id, self._kind(permits)
        )


class Pool(BasePool, _Reservations):
    """Any free one of several mutexes. Waiters with the same members are served in order."""

    def lock(self, timeout: Seconds | None = None) -> AbstractContextManager[PoolGuard, None]:
        """Returns a context manager that holds one member; see `Mutex.lock`."""
        return self._request(self._kind, timeout, "raise", PoolGuard)

    def acquire(self, timeout: Seconds | None = None) -> PoolGuard | None:
        """Acquires one member; see `Mutex.acquire`."""
        guard: PoolGuard | None = _acquire(self, self._kind, timeout, PoolGuard)
        return guard

    def locked(self) -> bool:
        """Asks the engine whether no member is free. That can change at any time."""
        return bool(self._locked(self._kind).wait())

    def reserve(
        self, duration: Seconds, *, timeout: Seconds | None = 0, owner_id: str | None = None
    ) -> tuple[str, int] | None:
        """Reserves a member, and returns it with its token; see `Mutex.reserve`.

        Use its owner id on this pool, or its token on the mutex `POOL/MEMBER`.
        """
        return _receive(_records.reserved_member, self._reserve, duration, timeout, owner_id)

    def work_under(
        self, token: int | None = None, *, owner_id: str | None = None, timeout: Seconds | None = None
    ) -> AbstractContextManager[PoolGuard, None]:
        """Returns a context manager for work on the member of this id; see `Mutex.work_under`."""
        return self._work_under(token, owner_id, timeout, PoolGuard)


class All(Handle):
    """Mutexes that are held together or not at all. Callers that list them in any order cannot deadlock."""

    def lock(self, timeout: Seconds | None = None) -> AbstractContextManager[Guards, None]:
        """Returns a context manager that holds all of them; see `Mutex.lock`."""
        return self._request(("all",), timeout, "raise", Guards)

    def acquire(self, timeout: Seconds | None = None) -> Guards | None:
        """Acquires all of them; see `Mutex.acquire`."""
        guards: Guards | None = _acquire(self, ("all",), timeout, Guards)
        return guards

    def locked(self) -> bool:
        """Asks the engine whether any of them is held. That can change at any time."""
        return bool(self._locked(("all",)).wait())


class Term(BaseTerm):
    """One period in which this process leads. Its token is the term's number."""

    def wait_ended(self, timeout: Seconds | None = None) -> bool:
        """Waits until this process no longer leads. Returns false if it still does after `timeout`."""
        return bool(_wait(self._hold.ended(_arguments.seconds("timeout", timeout)), default=True))


class Campaign(BaseCampaign):
    """A candidacy in an election, which retries through outages.

    Without `at_most`, it becomes a candidate again each time that it loses the leadership.
    """

    @property
    def term(self) -> Term | None:
        """The current term, if this process leads now. It does no I/O."""
        return self._hold.term(Term)

    def elected(self, timeout: Seconds | None = None) -> Term:
        """Waits until this process leads. After `timeout` it raises `Busy`, and remains a candidate."""
        term: Term = self._hold.elected(Term, _arguments.seconds("timeout", timeout)).wait()
        return term

    def resign(self) -> None:
        """Gives up the leadership, or leaves the queue, until `stand` is called.

        Stop the leader's work first.
        """
        self._hold.resign().wait()


class Election(BaseElection):
    """A leader election. The leader is the holder of the mutex with this name."""

    def campaign(self, address: str) -> AbstractContextManager[Campaign, None]:
        """Returns a context manager that stands for election, and resigns on exit.

        Args:
            address: What others see as the leader's address, of at most 1,024 bytes.
        """
        return self._campaign(address, Campaign)

    def leader(self) -> Leader | None:
        """Returns the current leader, if there is one. The answer may be out of date when it arrives."""
        return _records.leader(self._leader().wait())

    @overload
    def next_leader(self, after: int | None = None, timeout: None = None) -> Leader: ...
    @overload
    def next_leader(self, after: int | None = None, timeout: Seconds | None = None) -> Leader | None: ...
    def next_leader(self, after: int | None = None, timeout: Seconds | None = None) -> Leader | None:
        """Waits for a leader whose token is not `after`. Returns `None` after `timeout`."""
        return _records.leader(self._next_leader(after, timeout).wait())


class Client(BaseClient):
    """A client of one engine; see `connect`. Threads can share it, and `with` closes it.

    A forked child that uses it connects again. A pickled client carries only its configuration, which
    includes any password in its URL. Its copies in one process share a connection.
    """

    @property
    def aio(self) -> "aio.Client":
        """This client, with the same connection, for asyncio."""
        from . import aio

        return aio.Client(self._native, self._engine, self._finishes_on_stop)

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
        """Returns the election with this name.

        Args:
            name: The name of the leader's mutex.
            ttl: About how long a crashed leader goes unreplaced. The default is the client's.
            grace: How long before the end of its lease a leader steps down if it cannot renew it. The default
                is a quarter of the TTL, and the limit is half.
            fenced: See `Options`.
            keep_trying: Makes a campaign wait for an engine that is unreachable at its start. After its first
                success, the campaign also retries the errors `Denied` and `Corrupt`.
            at_most: Ends a term after this long, unless the leader calls `extend`. The grace period follows.
                With this option, the campaign becomes a candidate again after a term only when you call
                `stand` or `elected`.
        """
        return Election(
            self._native, name, grace, keep_trying, {"ttl": ttl, "fenced": fenced, "at_most": at_most}
        )

    def inspect(self, prefix: str = "") -> list[Queue]:
        """Lists the locks that have holders or waiters and whose names start with `prefix`, by name."""
        return _records.queues(self._inspect(prefix).wait())

    def history(self, name: str) -> list[Run]:
        """Returns the recent runs of a job, oldest first; see `exclusive`."""
        return _records.runs(self._ask_job("history", name).wait())

    def forget(self, name: str) -> bool:
        """Removes a job's history, so that its next call runs. Returns whether there was one."""
        return _records.flag(self._ask_job("forget", name).wait())

    def close(self, timeout: Seconds | None = 5) -> None:
        """Ends the client's waits, releases its locks and disconnects. Later calls raise `Closed`.

        A lock stays with a running block, an open transaction, or another running thread or task that has
        acquired it. The client then disconnects in the background after the last release.

        Raises:
            Unavailable: The engine did not confirm all releases within `timeout`; those locks expire.
        """
        _wait(self._close(timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
