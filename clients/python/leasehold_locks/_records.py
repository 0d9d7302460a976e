"""The plain results of `inspect`, `leader` and `history`."""

from datetime import UTC, datetime
from typing import Any, NamedTuple


class Claim(NamedTuple):
    """A holder or waiter of a lock."""

    id: str
    """The claim's id, as `leasehold unlock` takes it."""
    owner: str
    """The label of its client, by default `host:pid`."""
    payload: str | None
    weight: int
    """How much of the lock's capacity it takes."""
    token: int | None
    """`None` for a waiter, and for a lock of another program's client."""
    age: float | None
    """The seconds since it joined the queue, if the engine knows them."""
    ttl_left: float | None
    """The seconds for which it is valid without a renewal, if the engine knows them."""
    revoked: bool
    """Whether it can no longer be renewed."""

    @property
    def looks_dead(self) -> bool:
        """Whether its renewal is overdue, on an engine that keeps a crashed client's claim."""
        return isinstance(self, _DeadClaim)


class _DeadClaim(Claim):
    """A subclass, because a further field would break callers that unpack a `Claim`."""

    __slots__ = ()


def _claim(row: tuple[Any, ...]) -> Claim:
    *fields, looks_dead = row
    return _DeadClaim(*fields) if looks_dead else Claim(*fields)


class Queue(NamedTuple):
    """One lock with its holders and waiters, in the order in which they are served."""

    name: str
    capacity: int
    claims: tuple[Claim, ...]


class Leader(NamedTuple):
    """The leader of an election. Its token is higher than those of all earlier leaders."""

    address: str
    owner: str
    token: int


class Run(NamedTuple):
    """One run of a job."""

    owner: str
    token: int
    started: datetime
    """On the clock of the host that ran it."""
    duration: float | None
    """In seconds; `None` if no end is recorded."""
    end: str | None
    """`succeeded`, `failed`, `lock lost`, `exit N` or `signal N`; `None` while it runs or if it died."""
    succeeded: bool
    key: str | None
    """Its `once_for` key."""


def queues(rows: list[Any]) -> list[Queue]:
    return [Queue(name, capacity, tuple(map(_claim, claims))) for name, capacity, claims in rows]


def leader(row: Any) -> Leader | None:
    return None if row is None else Leader._make(row)


def runs(rows: list[Any]) -> list[Run]:
    return [
        Run(owner, token, datetime.fromtimestamp(start, UTC), *rest) for owner, token, start, *rest in rows
    ]
