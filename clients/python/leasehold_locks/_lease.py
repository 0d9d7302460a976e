"""The base classes of guards, terms and campaigns, for the blocking and the asyncio API. They do no I/O.

The native module instantiates them and then sets `_hold`, so they must not define `__init__`.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import cached_property
from typing import Literal, overload

from . import _arguments, _native
from ._errors import Lost
from ._transactions.progress import Work


class Holder:
    """The owner of a native hold."""

    _hold: _native.Hold

    @cached_property
    def _work(self) -> Work:
        """The record of the work under this hold, for `Lost.progress`.

        For a lock, `Tracker` sets this attribute at the grant. This default is for an election's term,
        and it records only the transactions of fences.
        """
        # `setdefault` gives the same record to two threads that get here at once.
        work: Work = vars(self).setdefault("_work", Work())
        return work

    def _end_block(self) -> None:
        """Call this before the release, which leaves the lock to the transactions that still need it."""
        for transaction in self._work.transactions.copy():
            transaction.end_block(self._work)

    def _leave_block(self, loss: Lost) -> None:
        """Sets the final `progress` of a `Lost` error that propagates out of the lock's block.

        `Scope` and the native module call this after the release.
        """
        self._work.report(loss)


class Validity(Holder):
    """The validity of one lease, or of several together."""

    _index: int | None = None

    @property
    def valid(self) -> bool:
        """Whether the lock is held now. The process may be paused afterwards, so protect data by a fence."""
        return self.remaining > 0

    @property
    def remaining(self) -> float:
        """The seconds for which the lock is held without another renewal; 0 once the hold is over."""
        return self._hold.remaining(self._index)

    def check(self) -> None:
        """Raises `Lost`, with the reason, unless the lock is held now."""
        with self._work:
            self._hold.check(self._index)

    def extend(self, duration: _arguments.Seconds) -> None:
        """Moves the end of the maximum hold (`at_most`) to `duration` from now, unless it is already later.

        Call it in each round of work that may hang. It does no I/O. Without `at_most`, it only checks the
        lock.

        Raises:
            Lost: The hold or the term has ended.
        """
        with self._work:
            self._hold.extend(self._index, _arguments.duration(duration))


class Lease(Validity):
    """A view of one held lock, which is what a fence takes."""

    _index: int = 0
    _scheduled: int | None = None

    @property
    def name(self) -> str:
        """The lock's name."""
        return self._hold.name(self._index)

    @property
    def token(self) -> int:
        """The fencing token, which is higher than those of all earlier holders."""
        return self._hold.token(self._index)

    @property
    def mode(self) -> Literal["exclusive", "shared", "permit"]:
        """How the lock is held: alone, as a reader, or as permits of a semaphore."""
        return self._hold.mode(self._index)

    @property
    def sequencer(self) -> str:
        """The name, token and mode as one text, for a fence in another process."""
        sequencer = self._hold.sequencer(self._index)
        if sequencer is None:
            raise TypeError("a fence cannot check permits, because several are valid at once; use a mutex")
        return sequencer

    @property
    def scheduled(self) -> datetime | None:
        """The time that this run is for, in UTC, if it is a job with a `schedule`."""
        return None if self._scheduled is None else datetime.fromtimestamp(self._scheduled, UTC)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} {self.mode}, {'valid' if self.valid else 'ended'}>"


class MemberLease(Lease):
    """The lease of a pool's member."""

    _pool: str

    @property
    def member(self) -> str:
        """The member that is held, as text."""
        return self.name.removeprefix(f"{self._pool}/")


class Leases(Validity, Sequence[Lease]):
    """The leases of several locks, in the order in which they were named."""

    def __len__(self) -> int:
        return len(self._hold)

    @overload
    def __getitem__(self, index: int) -> Lease: ...
    @overload
    def __getitem__(self, index: slice) -> list[Lease]: ...
    def __getitem__(self, index: int | slice) -> Lease | list[Lease]:
        chosen = range(len(self))[index]
        if isinstance(chosen, range):
            return [self[each] for each in chosen]
        lease = Lease()
        lease._hold, lease._index, lease._work = self._hold, chosen, self._work
        return lease

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {list(self)}>"


class BaseTerm(Lease):
    """One period in which this process leads. Its token is the term's number."""

    @property
    def is_current(self) -> bool:
        """Whether this process still leads. It turns false one grace period before the lease ends.

        Start work only while it is true, and finish that work while the term is `valid`.
        """
        return self._hold.is_current


class BaseCampaign(Holder):
    """A candidacy, which runs in the background."""

    def stand(self) -> None:
        """Becomes a candidate again, at the end of the queue.

        Call it after `resign`, or after a term with `at_most`.
        """
        self._hold.stand()
