"""The queries of `inspect`, `leader`, `history` and `reservations`, and their plain results."""

import json
from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple

from . import _native


class Claim(NamedTuple):
    """A holder or waiter of a lock."""

    id: str
    """The claim's id, which is new for each attempt to lock."""
    owner: str
    """The label of its client, by default `host:pid`."""
    payload: str | None
    weight: int
    """How much of the lock's capacity it takes."""
    token: int | None
    """The fencing token. It is `None` for a waiter, and for a lock that was taken without leasehold."""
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
    """A claim whose `looks_dead` is true.

    This is a subclass because a further field would break callers that unpack a `Claim`.
    """

    __slots__ = ()


def _seconds(millis: int | None) -> float | None:
    return None if millis is None else millis / 1000


# A listing can be long, and this takes half the time of a named tuple's constructor.
_new = tuple.__new__


def _claim(row: list[Any]) -> Claim:
    claim_id, owner, payload, weight, token, age_ms, ttl_left_ms, revoked, looks_dead = row
    fields = claim_id, owner, payload, weight, token, _seconds(age_ms), _seconds(ttl_left_ms), revoked
    return _new(_DeadClaim if looks_dead else Claim, fields)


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


class Reservation(NamedTuple):
    """A reservation as the engine lists it."""

    name: str
    """The lock's name, which is `POOL/MEMBER` for a pool."""
    token: int
    state: Literal["idle", "in-use", "ending"]
    """An `ending` reservation has been ended, and keeps the lock until the work under it has stopped."""
    until: datetime
    """When it expires, in UTC and by this host's clock. Work under it can move that time."""
    owner: str
    """The label of the client that has made it."""
    owner_id: str | None
    payload: str | None
    worker: str | None
    """The label of the client that works under it."""


class Run(NamedTuple):
    """One run of a job."""

    owner: str
    token: int
    started: datetime
    """When the run started, on the clock of the host that ran it."""
    duration: float | None
    """How long the run took, in seconds; `None` if no end is recorded."""
    end: str | None
    """How the run ended: `succeeded`, `failed`, `stopped`, `lock lost`, `exit N` or `signal N`.

    It is `None` if the run is still in progress, or if its process died.
    """
    succeeded: bool
    key: str | None
    """Its `once_for` key."""

    @property
    def scheduled(self) -> datetime | None:
        """The time that it was for, in UTC, if its job has a `schedule`."""
        return getattr(self, "_scheduled", None)


class _ScheduledRun(Run):
    """A run that has a `scheduled` time.

    This is a subclass because a further field would break callers that unpack a `Run`.
    """

    _scheduled: datetime

    def __repr__(self) -> str:
        return repr(Run(*self))


def ask(client: _native.Client, what: str, **fields: object) -> _native.Call:
    """Starts a native query. Its answer is JSON, which one of the functions below parses."""
    return client.query(json.dumps({"what": what, **fields}))


def flag(answer: str) -> bool:
    return bool(json.loads(answer))


def reserved_token(made: tuple[str, str | None]) -> int | None:
    row = json.loads(made[0])
    return None if row is None else int(row["token"])


def reserved_member(made: tuple[str, str | None]) -> tuple[str, int] | None:
    row = json.loads(made[0])
    return None if row is None else (row["member"], row["token"])


def reservations(answer: str) -> list[Reservation]:
    return [_reservation(row) for row in json.loads(answer)]


def _reservation(row: dict[str, Any]) -> Reservation:
    until, owner_id = datetime.fromtimestamp(row.pop("untilMs") / 1000, UTC), row.pop("ownerId")
    return Reservation(until=until, owner_id=owner_id, **row)


def queues(answer: str) -> list[Queue]:
    rows = json.loads(answer)
    return [_new(Queue, (name, capacity, tuple(map(_claim, claims)))) for name, capacity, claims in rows]


def leader(answer: str) -> Leader | None:
    row = json.loads(answer)
    return None if row is None else Leader(**row)


def runs(answer: str) -> list[Run]:
    return [_run(row) for row in json.loads(answer)]


def _run(row: dict[str, Any]) -> Run:
    times = datetime.fromtimestamp(row["startedMs"] / 1000, UTC), _seconds(row["durationMs"])
    run = Run(row["owner"], row["token"], *times, row["end"], row["succeeded"], row["key"])
    if row["scheduledMs"] is not None:
        run = _ScheduledRun(*run)
        run._scheduled = datetime.fromtimestamp(row["scheduledMs"] / 1000, UTC)
    return run
