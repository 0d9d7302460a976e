"""The pickles that release 0.9 wrote still load, as from a queue of tasks or a backend of results.

`stored_pickles.json` never changes. Its clients have the URL `sqlite:` and the owner `alpha:1`.
"""

import base64
import io
import json
import pickle
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest
from support import PATIENCE, claims, in_loop, is_free, run

import leasehold_locks as lh

STORED = json.loads(Path(__file__).with_name("stored_pickles.json").read_text())
ERRORS = (
    "Error Busy Lost Stale InvalidInput Unsupported Refused QueueFull Unavailable Denied Corrupt Closed "
    "Unexpected"
)
# For each handle: the method that locks, and each lock that it then holds, with its capacity.
HANDLES = [
    ("Mutex", "lock", [("m", 1)]),
    ("RwLock", "read", [("rw", 2**31 - 1)]),
    ("Semaphore", "lock", [("s", 3)]),
    ("Pool", "lock", [("p/a", 1)]),
    ("All", "lock", [("x", 1), ("y", 1)]),
]


def load(name: str) -> Any:
    return pickle.loads(base64.b64decode(STORED[name]))


@pytest.fixture
def other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[lh.Client]:
    """A client of the file that `sqlite:` names in this test."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with lh.connect("sqlite:", owner="other") as client:
        yield client


def assert_held(other: lh.Client, locks: list[tuple[str, int]]) -> None:
    assert [(queue.name, queue.capacity) for queue in other.inspect()] == locks
    for claim in claims(other):
        assert (claim.owner, claim.payload) == ("alpha:1", "é")
        assert 300 < claim.ttl_left <= 601


@pytest.mark.parametrize(("name", "method", "locks"), HANDLES)
def test_a_handle_keeps_its_locks_and_options(other: lh.Client, name: str, method: str, locks: Any) -> None:
    handle = load(name)
    assert type(handle) is getattr(lh, name)
    with getattr(handle, method)():
        assert_held(other, locks)
    assert other.inspect() == []


@pytest.mark.parametrize(("name", "method", "locks"), HANDLES)
@in_loop
async def test_so_does_a_handle_for_asyncio(other: lh.Client, name: str, method: str, locks: Any) -> None:
    handle = load(f"aio.{name}")
    assert type(handle) is getattr(lh.aio, name)
    async with getattr(handle, method)():
        assert_held(other, locks)
    assert other.inspect() == []


def test_a_mutex_keeps_reentry_and_its_minimum_hold(other: lh.Client) -> None:
    mutex = load("Mutex")
    with mutex.lock() as outer, mutex.lock(timeout=0) as inner:
        assert inner.token == outer.token
    assert is_free(load("Mutex with at_least"))
    assert not is_free(other.mutex("kept"))


def read_as_older_worker(name: str, data: bytes) -> Any:
    """Loads a pickle that may name only the classes of the stored one."""

    class Recorder:
        def __init__(self, *_: object) -> None: ...

    class Reader(pickle.Unpickler):
        def find_class(self, module: str, cls: str) -> Any:
            assert cls.encode() in base64.b64decode(STORED[name]), f"{module}.{cls} is new"
            return Recorder if module.startswith("leasehold") else super().find_class(module, cls)

    return Reader(io.BytesIO(data)).load()


@pytest.mark.parametrize("name", ["Mutex", "aio.Pool", "Election", "exclusive"])
def test_options_are_pickled_without_a_class_that_older_workers_lack(name: str) -> None:
    stored = read_as_older_worker(name, base64.b64decode(STORED[name]))
    assert read_as_older_worker(name, pickle.dumps(load(name)))._terms == stored._terms


def test_so_is_a_job_with_a_key(other: lh.Client) -> None:
    [cell] = other.exclusive("dedent/{text}", once_for="{text}")(dedent).__closure__
    locked = read_as_older_worker("closure of a decorated function", pickle.dumps(cell.cell_contents))
    assert locked._key._text == "{text}"


def test_a_lock_keeps_its_mutex(other: lh.Client) -> None:
    lock = load("Lock")
    assert type(lock) is lh.Lock
    with lock:
        assert_held(other, [("m", 1)])


def test_an_election_keeps_its_name(other: lh.Client) -> None:
    with load("Election").campaign("here") as campaign:
        token = campaign.elected(PATIENCE).token
        assert other.election("e").leader() == ("here", "alpha:1", token)


@in_loop
async def test_a_client_and_an_election_for_asyncio_load(other: lh.Client) -> None:
    async with load("aio.Client").mutex("m", ttl=600, payload="é").lock():
        assert_held(other, [("m", 1)])
    async with load("aio.Election").campaign("here") as campaign:
        token = (await campaign.elected(PATIENCE)).token
        assert other.election("e").leader() == ("here", "alpha:1", token)


@pytest.mark.parametrize("name", ["Client", "Client with a function"])
def test_a_client_keeps_its_engine_and_its_owner(other: lh.Client, name: str) -> None:
    with load(name) as client, client.mutex("m", ttl=600, payload="é").lock():
        assert_held(other, [("m", 1)])


def test_a_client_keeps_its_ttl(other: lh.Client) -> None:
    with load("Client") as client, client.mutex("m").lock():
        assert claims(other)[0].ttl_left > 601


@pytest.mark.parametrize(("prefix", "cls"), [("", lh.Client), ("aio.", lh.aio.Client)])
def test_a_client_keeps_its_options_and_its_credentials(prefix: str, cls: type) -> None:
    client = load(f"{prefix}Client with credentials")
    assert type(client) is cls
    again = pickle.dumps(client)
    assert b"postgres://app@db.invalid/shop?schema=locks" in again
    assert b"sesame" in again


def test_a_client_of_another_process_memory_is_refused() -> None:
    with pytest.raises(lh.Unsupported, match="another process"):
        is_free(load("Client in memory").mutex("m"))
    assert type(load("testing.IsolatedLocks")) is lh.testing.IsolatedLocks


def test_djangos_client_and_handle_lock_in_the_database(tmp_path: Path) -> None:
    code = f"""
        import base64, pickle
        from django.conf import settings
        database = dict(ENGINE="django.db.backends.sqlite3", NAME="{tmp_path}/app.db")
        settings.configure(DATABASES=dict(default=database))
        client = pickle.loads(base64.b64decode("{STORED["django.connect"]}"))
        mutex = pickle.loads(base64.b64decode("{STORED["django.connect().mutex"]}"))
        for handle in (client.mutex("m"), mutex):
            with handle.lock():
                print(lh.django.connect().mutex("m").locked())
    """
    assert run("memory:", code).split() == ["True", "True"]


def test_a_decorator_keeps_its_name_its_key_and_its_attempts(other: lh.Client) -> None:
    @load("exclusive")
    def report(day: int) -> int:
        assert_held(other, [(f"report/{day}", 1)])
        return 6 // day

    assert [report(2), report(2), report(3)] == [3, None, 2]
    for error in (ZeroDivisionError, ZeroDivisionError, lh.Refused):
        with pytest.raises(error):
            report(0)
    assert [past.key for past in other.history("report/2")] == ["2"]


def test_a_decorator_keeps_its_schedule(other: lh.Client) -> None:
    nightly = load("exclusive with a schedule")(lambda: lh.current_guard().scheduled)
    with other.mutex("nightly").lock():
        assert nightly() is None
    assert f"{nightly():%m-%d %H:%M}" == "02-28 15:00"
    assert nightly() is None


def test_a_decorator_keeps_its_timeout(other: lh.Client) -> None:
    with other.mutex("m").lock(), pytest.raises(lh.Busy):
        load("exclusive that raises")(lambda: None)()


def test_a_function_that_cloudpickle_has_copied_still_locks(other: lh.Client) -> None:
    # The copy's bytecode suits only one version of Python. It makes this call on the object in its closure.
    locked = load("closure of a decorated function")
    assert [locked.call(("a",), {}) for _ in range(2)] == ["a", None]
    assert [past.key for past in other.history("dedent/a")] == ["a"]


def test_records_keep_their_fields() -> None:
    claim = lh.Claim("0123456789abcdef0123456789abcdef", "alpha:1", "é", 1, 7, 1.5, 30, False)
    midnight = datetime(2026, 1, 1, tzinfo=UTC)
    past = lh.Run("cron:5", 7, midnight.replace(second=1), 1.5, "exit 3", False, "v1")
    for name, record in [
        ("Claim", claim),
        ("Claim that looks dead", claim),
        ("Queue", lh.Queue("m", 1, (claim,))),
        ("Leader", lh.Leader("10.0.0.7:80", "alpha:1", 7)),
        ("Run", past),
        ("Run with a schedule", past),
        ("Options", lh.Options(ttl=600, payload="é")),
    ]:
        assert isinstance(load(name), type(record))
        assert load(name) == record
    assert (load("Claim").looks_dead, load("Claim that looks dead").looks_dead) == (False, True)
    assert (load("Run").scheduled, load("Run with a schedule").scheduled) == (None, midnight)


@pytest.mark.parametrize("name", ERRORS.split())
def test_an_error_keeps_its_class_its_message_and_its_outcome(name: str) -> None:
    error = load(name)
    assert (type(error), str(error), error.outcome) == (
        getattr(lh, name),
        f"the message of {name}",
        "unknown",
    )


def test_errors_keep_their_details() -> None:
    busy, lost, stale = load("raised Busy"), load("raised Lost"), load("raised Stale")
    assert (type(busy), busy.outcome) == (lh.Busy, "not-applied")
    assert str(busy) == "the lock `m` is still busy after 0 s"
    assert (type(lost), lost.progress, load("Lost").progress) == (lh.Lost, "partial", "rolled-back")
    assert (type(stale), stale.token, stale.seen) == (lh.Stale, 7, 9)
