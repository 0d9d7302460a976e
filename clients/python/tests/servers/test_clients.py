"""Several clients in one process, or in a process and its parent."""

import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
from databases import sql
from programs import COMMAND
from support import eventually

import leasehold_locks as lh

Server = Callable[[str], str]
LONG = [pytest.param(kind, marks=pytest.mark.long) for kind in ("mysql", "mysql+getlock", "etcd")]


@pytest.mark.parametrize("kind", ["sqlite", "redis", "postgres", "postgres+advisory", *LONG])
def test_a_wait_for_oneself_through_a_second_client_is_refused(
    server: Server, kind: str, name: str, url: str
) -> None:
    url = url if kind == "sqlite" else server(kind)
    alias = url.replace("127.0.0.1", "localhost").replace("/locks.db", "/./locks.db")
    assert alias != url
    with lh.connect(url) as first, lh.connect(alias) as second, first.mutex(name).lock():
        with pytest.raises(RuntimeError, match="another client of the same engine"):
            second.mutex(name, reentrant=True).acquire()
        assert second.mutex(name).acquire(timeout=0) is None


def test_a_second_client_waits_for_a_guard_that_another_thread_releases(
    url: str, caplog: pytest.LogCaptureFixture
) -> None:
    with lh.connect(url) as first, lh.connect(url) as second, ThreadPoolExecutor(1) as thread:
        guard = first.mutex("m").acquire()
        warned = thread.submit(eventually, lambda: "possible deadlock" in caplog.text)
        thread.submit(guard.release)
        with second.mutex("m").lock() as later:
            assert later.token > guard.token
        warned.result()


def test_the_same_name_in_another_engine_is_another_lock(tmp_path: Path) -> None:
    urls = "memory:", "memory:", f"sqlite:{tmp_path}/a.db", f"sqlite:{tmp_path}/b.db"
    with ExitStack() as stack:
        assert all(stack.enter_context(lh.connect(url).mutex("m").lock()).valid for url in urls)


def test_a_dropped_client_disconnects_with_its_last_guard(server: Server, name: str) -> None:
    url, sessions = (
        server("postgres"),
        f"SELECT pid FROM pg_stat_activity WHERE application_name LIKE '{name}%'",
    )
    guard = lh.connect(f"{url}?application_name={name}").mutex(name).acquire()
    assert sql(url, sessions)
    guard.release()
    eventually(lambda: not sql(url, sessions))


def test_a_program_does_not_skip_or_wait_silently_for_its_own_run(url: str) -> None:
    code = f"import leasehold_locks as lh; locks = lh.connect({url!r}); "
    code += "locks.exclusive('m', on_busy='skip')(abs)(0); locks.mutex('m').acquire()"
    command = [COMMAND, "run", "--engine", url, "m", "--", sys.executable, "-c", code]
    errors = subprocess.run(command, stderr=subprocess.PIPE, text=True).stderr
    assert "its work is not done: this call runs inside the lock's holder" in errors
    assert "RuntimeError: deadlock: `leasehold run` holds `m`" in errors


def test_naming_the_holders_of_a_pool_scans_no_keys(server: Server, name: str) -> None:
    with lh.connect(server("redis")) as locks, redis.Redis.from_url(server("redis")) as admin:
        pool = locks.pool(name, [1, 2])
        assert pool.reserve(600)
        assert pool.reserve(600)
        admin.config_resetstat()
        with pytest.raises(lh.Busy, match=f"`{name}/2` was held by"), pool.lock(1):
            pass
        assert "cmdstat_scan" not in admin.info("commandstats")
