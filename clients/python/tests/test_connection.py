"""Credential callbacks and outages, on a Redis that each test can reconfigure or stop."""

import asyncio
import ctypes
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from support import eventually, in_loop, is_free, run

import leasehold_locks as lh


class Redis(NamedTuple):
    process: subprocess.Popen[bytes]
    path: Path

    @property
    def url(self) -> str:
        return f"redis+unix:{self.path}"

    def connect(self) -> lh.Client:
        return lh.connect(self.url, credentials=lambda: "first")

    def send(self, *commands: str) -> None:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.path))
            connection.sendall("".join(f"{line}\r\n" for line in ("AUTH first", *commands, "QUIT")).encode())
            assert b"-ERR" not in connection.makefile("rb").read()


@pytest.fixture
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Redis]:
    # A socket's path must be short.
    path = tmp_path_factory.mktemp("redis") / "socket"
    command = [
        "redis-server",
        "--port",
        "0",
        "--unixsocket",
        str(path),
        "--requirepass",
        "first",
        "--save",
        "",
    ]
    with subprocess.Popen(command, cwd=path.parent, stdout=subprocess.PIPE) as process:
        try:
            assert any(b"ready to accept" in line.lower() for line in process.stdout)
            yield Redis(process, path)
        finally:
            process.kill()


async def async_password() -> str:
    await asyncio.sleep(0)
    return "first"


@pytest.mark.parametrize("callback", [lambda: "first", lambda: ("default", "first"), async_password])
def test_a_callback_logs_in(redis: Redis, callback: Callable[[], object]) -> None:
    with lh.connect(redis.url, credentials=callback) as locks:
        assert is_free(locks.mutex("m"))


def test_a_callback_logs_in_after_the_exit_handler_of_a_subinterpreter(redis: Redis) -> None:
    pytest.importorskip("_testcapi")
    # mod_wsgi runs the handlers itself, and then discards the interpreter's threads.
    inner = f"""if True:
        import atexit, os
        import leasehold_locks as lh
        locks = lh.connect({redis.url!r}, credentials=lambda: "first")
        locks.mutex("m").acquire(0).release()
        atexit._run_exitfuncs()
        print(locks.mutex("m").acquire(0).valid, flush=True)
        os._exit(0)
    """
    assert run("memory:", f"import _testcapi; _testcapi.run_in_subinterp({inner!r})") == "True"


@in_loop
async def test_a_coroutine_callback_runs_on_the_loop_that_connected(redis: Redis) -> None:
    loops = []

    async def password() -> str:
        loops.append(asyncio.get_running_loop())
        return "first"

    async with lh.aio.connect(redis.url, credentials=password) as locks:
        await locks.inspect()
    assert loops == [asyncio.get_running_loop()]


@pytest.mark.parametrize(
    ("callback", "error", "words"),
    [
        (lambda: 1 / 0, lh.Unavailable, "ZeroDivisionError: division by zero"),
        (lambda: b"hunter2", lh.Unavailable, "returned bytes; return a str"),
        (lambda: ("user", b"hunter2"), lh.Unavailable, "must be a str"),
        (lambda: "", lh.Unavailable, "empty"),
        (lambda: "hunter2", lh.Denied, "password"),
    ],
)
def test_a_bad_callback(
    redis: Redis, callback: Callable[[], object], error: type[lh.Error], words: str
) -> None:
    with pytest.raises(error, match=words) as raised:
        lh.connect(redis.url, credentials=callback).inspect()
    assert "hunter2" not in repr(raised.value)


def test_a_hold_survives_a_rotated_password(redis: Redis) -> None:
    passwords = ["first"]
    with lh.connect(redis.url, credentials=lambda: passwords[-1]) as locks, locks.mutex("m").lock():
        passwords.append("second")
        redis.send("CONFIG SET requirepass second", "CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub")
        with locks.mutex("n").lock():
            assert [queue.name for queue in locks.inspect()] == ["m", "n"]


def test_a_callback_that_holds_the_gil_delays_no_renewal(redis: Redis, locks: lh.Client) -> None:
    def password() -> str:
        ctypes.PyDLL(None).sleep(3)
        return "first"

    with locks.mutex("m", ttl=2).lock() as guard, lh.connect(redis.url, credentials=password) as slow:
        slow.inspect()
        assert guard.valid


def test_a_timeout_and_close_end_a_wait_for_the_connection(redis: Redis) -> None:
    answer = threading.Event()
    with lh.connect(redis.url, credentials=lambda: answer.wait() and "first") as locks:
        with pytest.raises(lh.Unavailable, match="not ready in time"):
            locks.mutex("m").acquire(0.01)
    answer.set()


def test_an_engines_warning_is_logged(redis: Redis, caplog: pytest.LogCaptureFixture) -> None:
    redis.send("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru")
    with lh.connect(f"{redis.url}?allow_eviction=true", credentials=lambda: "first") as locks:
        locks.inspect()
    eventually(lambda: "allkeys-lru" in caplog.text)


def test_an_outage_loses_the_lock_and_ends_the_term(redis: Redis, caplog: pytest.LogCaptureFixture) -> None:
    with redis.connect() as locks, locks.election("e", ttl=2).campaign("a:80") as campaign:
        term, guard = campaign.elected(), locks.mutex("m", ttl=2).acquire()
        redis.process.send_signal(signal.SIGSTOP)
        assert term.wait_ended()
        eventually(lambda: "the lock `m` was lost" in caplog.text)
        assert "the lock `m` has not been renewed" in caplog.text
        redis.process.send_signal(signal.SIGCONT)
        with pytest.raises(lh.Lost):
            guard.release()
        assert campaign.elected().token > term.token


def test_an_unconfirmed_release_is_an_error_except_on_leaving_with(
    redis: Redis, caplog: pytest.LogCaptureFixture
) -> None:
    locks = lh.connect(f"{redis.url}?timeout=1s", credentials=lambda: "first")
    guard = locks.mutex("n").acquire()
    with locks.mutex("m").lock():
        redis.process.send_signal(signal.SIGSTOP)
        with pytest.raises(lh.Unavailable) as raised:
            guard.release()
        assert raised.value.outcome == "unknown"
    eventually(lambda: "a release is not confirmed" in caplog.text)
    with pytest.raises(lh.Unavailable, match="not all claims"):
        locks.close(0)


def test_a_path_that_sqlalchemy_reads_as_relative_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    for url in "sqlite:////tmp/a.db", "sqlite:///tmp/a.db", "sqlite:/a.db", "sqlite:a.db":
        lh.connect(url)
    assert "as relative" not in caplog.text
    for url in (
        "sqlite:///./a.db",
        "sqlite:///a.db",
        "sqlite:///instance/a.db",
        "sqlite+aiosqlite:///tmp/a.db",
    ):
        lh.connect(url)
    assert caplog.text.count("as relative") == 4


@pytest.mark.parametrize(
    "url", ["mysql://127.0.0.1/app", "etcd://app@127.0.0.1", "zookeeper://app@127.0.0.1"]
)
def test_a_callback_may_supply_what_the_url_lacks(url: str) -> None:
    with pytest.raises(lh.InvalidInput, match=r"no user|no password"):
        lh.connect(url)
    lh.connect(url, credentials=lambda: ("app", "secret"))
