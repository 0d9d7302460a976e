"""The names, parameters and defaults that the references show.

The lists allow additions. Remove an entry only together with an upgrade step in the changelog.
"""

import inspect
import tomllib
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import timedelta
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import REGISTRY

import leasehold_locks as lh

IN_BOTH = "All Campaign Client Election Guard Guards Mutex Pool PoolGuard RwLock Semaphore Term connect"
ERRORS = (
    "Busy Closed Corrupt Denied Error InvalidInput Lost QueueFull Refused Stale Unavailable Unexpected "
    "Unsupported"
)
EXPORTS = {
    lh: f"{IN_BOTH} {ERRORS} Claim Leader Lease Options Queue Run current_guard",
    lh.aio: IN_BOTH,
    lh.django: "connect url",
    lh.fence: "AsyncFencedRedis FencedRedis django psycopg redis schema sqlalchemy",
    lh.prometheus: "enable",
    lh.testing: "IsolatedLocks isolated",
    lh.until_commit: "django sqlalchemy",
}


def exclusive(
    name: str,
    *,
    timeout: float | None = None,
    on_busy: str = "raise",
    schedule: str | None = None,
    timezone: str | None = None,
    once_per: float | None = None,
    once_for: str | None = None,
    attempts: int | None = None,
    at_most_once: bool = False,
    polling: bool = False,
    record: bool = False,
    finishes_on_stop: bool | None = None,
    **options: object,
) -> None: ...


# A key lists paths below the package. A signature omits `self`.
Signatures = dict[str, Callable[..., object]]

PLAIN_IN_BOTH: Signatures = {
    "connect": lambda url, *, ttl=None, owner=None, credentials=None, require=None, finishes_on_stop=None: (
        ...
    ),
    "Client.mutex Client.rwlock": lambda name, **options: ...,
    "Client.semaphore": lambda name, permits, **options: ...,
    "Client.all": lambda names, **options: ...,
    "Client.pool": lambda name, members, **options: ...,
    "Client.election": lambda name, *, ttl=None, grace=None, fenced=False, keep_trying=False, at_most=None: (
        ...
    ),
    "Client.exclusive": exclusive,
    "Mutex.lock RwLock.read RwLock.write All.lock Pool.lock": lambda timeout=None: ...,
    "Semaphore.lock": lambda timeout=None, *, permits=1: ...,
    "Election.campaign": lambda address: ...,
    "Guard.extend Guards.extend Term.extend": lambda duration: ...,
    "Campaign.stand Guard.check Guards.check Term.check": lambda: ...,
}
AWAITED_IN_AIO: Signatures = {
    "Client.inspect": lambda prefix="": ...,
    "Client.history Client.forget": lambda name: ...,
    "Client.close": lambda timeout=5: ...,
    "Mutex.acquire RwLock.acquire_read RwLock.acquire_write All.acquire": lambda timeout=None: ...,
    "Mutex.reserve": lambda duration: ...,
    "Mutex.end_reservation": lambda token: ...,
    "Pool.acquire": lambda timeout=None: ...,
    "Mutex.locked RwLock.locked Semaphore.locked All.locked Pool.locked": lambda: ...,
    "Semaphore.acquire": lambda timeout=None, *, permits=1: ...,
    "Election.next_leader": lambda after=None, timeout=None: ...,
    "Campaign.elected Term.wait_ended": lambda timeout=None: ...,
    "Election.leader Campaign.resign Guard.release Guards.release": lambda: ...,
}
ON_FENCED_REDIS: Signatures = {
    "get delete": lambda key: ...,
    "set": lambda key, value: ...,
    "hset": lambda key, field, value: ...,
    "command": lambda name, key, *args: ...,
    "script": lambda code, keys=(), args=(): ...,
}
OTHERS: Signatures = {
    "current_guard Lease.check": lambda: ...,
    "Lease.extend": lambda duration: ...,
    "django.connect django.url": lambda alias="default", *, schema=None: ...,
    "fence.schema": lambda database, *, table="leasehold_fence": ...,
    "fence.psycopg": lambda guard, connection, *, table="leasehold_fence": ...,
    "fence.sqlalchemy": lambda guard, session, *, table="leasehold_fence": ...,
    "fence.django": lambda guard, using="default", *, table="leasehold_fence": ...,
    "fence.redis": lambda guard, client, key: ...,
    "prometheus.enable": lambda groups=(), *, registry=REGISTRY: ...,
    "testing.isolated": lambda: ...,
    "testing.IsolatedLocks.busy testing.IsolatedLocks.lost": lambda name: ...,
    "testing.IsolatedLocks.unreachable": lambda name=None: ...,
    "until_commit.django": lambda lock, using="default": ...,
    "until_commit.sqlalchemy": lambda lock, session: ...,
}
FUNCTIONS = {
    prefix + path: (signature, is_async)
    for prefix, table, is_async in [
        ("", PLAIN_IN_BOTH | AWAITED_IN_AIO | OTHERS, False),
        ("aio.", PLAIN_IN_BOTH, False),
        ("aio.", AWAITED_IN_AIO, True),
        ("fence.FencedRedis.", ON_FENCED_REDIS, False),
        ("fence.AsyncFencedRedis.", ON_FENCED_REDIS, False),
    ]
    for paths, signature in table.items()
    for path in paths.split()
}

ATTRIBUTES = {
    "Lease Guard Term aio.Guard aio.Term": "name token mode sequencer valid remaining scheduled",
    "PoolGuard aio.PoolGuard": "member",
    "Guards aio.Guards": "valid remaining",
    "Term aio.Term": "is_current",
    "Campaign aio.Campaign": "term",
    "Client": "aio",
    "Claim": "looks_dead",
    "Lost": "progress",
    "Run": "scheduled",
    "Stale": "token seen",
    ERRORS: "outcome",
}
BASES = {
    "Guard Term aio.Guard aio.Term": (lh.Lease,),
    "Guards aio.Guards": (Sequence,),
    "PoolGuard": (lh.Guard,),
    "aio.PoolGuard": (lh.aio.Guard,),
    "testing.IsolatedLocks": (lh.Client,),
    ERRORS: (lh.Error, Exception),
    "Busy": (TimeoutError,),
    "InvalidInput": (ValueError,),
}
RECORDS = {
    "Claim": "id owner payload weight token age ttl_left revoked",
    "Leader": "address owner token",
    "Queue": "name capacity claims",
    "Run": "owner token started duration end succeeded key",
}


def find(path: str) -> Any:
    return attrgetter(path)(lh)


def test_every_name_is_exported() -> None:
    for module, names in EXPORTS.items():
        assert set(names.split()) <= set(module.__all__) & set(dir(module))
    assert isinstance(lh.__version__, str)


@pytest.mark.parametrize("path", FUNCTIONS)
def test_every_call_is_accepted_with_the_same_defaults(path: str) -> None:
    function, (released, is_async) = find(path), FUNCTIONS[path]
    assert inspect.iscoroutinefunction(function) == is_async
    current = dict(inspect.signature(function).parameters)
    current.pop("self", None)
    order = list(current)
    for position, old in enumerate(inspect.signature(released).parameters.values()):
        if old.kind in (old.VAR_POSITIONAL, old.VAR_KEYWORD):
            assert old.kind in [new.kind for new in current.values()], old
            continue
        assert old.name in current
        new = current.pop(old.name)
        assert new.kind in (old.kind, new.POSITIONAL_OR_KEYWORD), old
        assert old.kind == old.KEYWORD_ONLY or order[position] == old.name
        assert old.default in (old.empty, new.default), old
    for new in current.values():
        assert new.default is not new.empty or new.kind in (new.VAR_POSITIONAL, new.VAR_KEYWORD), new


def test_every_option_is_accepted(locks: lh.Client) -> None:
    options = lh.Options(ttl=timedelta(minutes=1), at_least=1, at_most=600.0, payload="text", fenced=True)
    options["reentrant"] = True
    assert options.keys() <= lh.Options.__optional_keys__
    assert not lh.Options.__required_keys__
    with locks.mutex("job", **options).lock():
        assert locks.inspect("job")[0].claims[0].payload == "text"


def test_the_fixture_and_the_extras_keep_their_names(isolated_locks: object) -> None:
    assert isinstance(isolated_locks, lh.testing.IsolatedLocks)
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
    assert "leasehold_locks.testing" in project["entry-points"]["pytest11"]
    assert {"cli", "prometheus"} <= project["optional-dependencies"].keys()


def test_clients_are_context_managers() -> None:
    assert issubclass(lh.Client, AbstractContextManager)
    assert issubclass(lh.aio.Client, AbstractAsyncContextManager)


def test_every_attribute_is_there() -> None:
    for paths, names in ATTRIBUTES.items():
        for path in paths.split():
            class_ = find(path)
            # An attribute of instances has only an annotation in the class.
            current = {name for base in class_.__mro__ for name in inspect.get_annotations(base)}
            current |= {name for name, value in inspect.getmembers(class_) if not callable(value)}
            assert set(names.split()) <= current, path


def test_every_class_keeps_its_bases() -> None:
    for paths, bases in BASES.items():
        for path in paths.split():
            assert [base for base in bases if not issubclass(find(path), base)] == [], path


def test_no_error_catches_another() -> None:
    errors = [find(name) for name in ERRORS.split() if name != "Error"]
    for error in errors:
        assert [other for other in errors if issubclass(other, error)] == [error]


def test_records_keep_exactly_their_fields() -> None:
    """A further field would break a program that unpacks the tuple."""
    for name, fields in RECORDS.items():
        assert issubclass(find(name), tuple)
        assert find(name)._fields == tuple(fields.split())
