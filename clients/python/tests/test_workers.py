"""Clients in the workers of process pools and task queues."""

import ctypes
import pickle
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import get_ident

import pytest
from support import PATIENCE, claims, eventually, is_free, run

import leasehold_locks as lh


def copy(value):
    return pickle.loads(pickle.dumps(value))


def test_copies_share_a_connection_and_close_separately(url: str, other: lh.Client) -> None:
    first, second, third = (copy(lh.connect(url)) for _ in range(3))
    # Only a request on the same connection can re-enter.
    with first.mutex("m", reentrant=True).lock() as outer, second.mutex("m", reentrant=True).lock(0) as inner:
        assert inner.token == outer.token
    kept, ended = first.mutex("kept").acquire(), second.mutex("ended").acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(second.mutex("kept").acquire)
        eventually(lambda: len(claims(other)) == 3)
        second.close()
        assert isinstance(waiter.exception(), lh.Closed)
    assert (kept.valid, ended.valid, is_free(third.mutex("ended"))) == (True, False, True)
    third.close()
    assert kept.valid
    first.close()
    eventually(lambda: other.inspect() == [])


def test_copies_with_other_settings_share_nothing(url: str) -> None:
    with copy(lh.connect(url, owner="a")) as a, copy(lh.connect(url, owner="b")) as b:
        with a.mutex("a").lock(), b.mutex("b").lock():
            assert [claim.owner for claim in claims(a)] == ["a", "b"]


def test_a_memory_lock_works_only_in_its_own_process() -> None:
    for url in "memory:", partial(str, "memory:"):
        with lh.connect(url) as locks, locks.mutex("m").lock() as guard:
            with copy(locks) as near, lh.connect(url) as unrelated:
                assert (is_free(near.mutex("m")), is_free(unrelated.mutex("m"))) == (False, True)
            assert guard.valid
            code = f"""
                import pickle
                mutex = pickle.loads({pickle.dumps(locks.mutex("m"))!r})
                try:
                    print(mutex.acquire(0))
                except lh.Unsupported as error:
                    print(error)
            """
            assert "`memory:` exists only in that one; use an engine" in run("memory:", code)


WORKER = """
import multiprocessing, sys, threading
import leasehold_locks as lh

locks = lh.connect(sys.argv[1], ttl=600)
locks.inspect()

def finish():
    threading.main_thread().join()
    print(guard.valid, flush=True)

def work():
    global guard
    guard = locks.mutex("m").acquire()
    threading.Thread(target=finish).start()

if __name__ == "__main__":
    worker = multiprocessing.get_context(sys.argv[2]).Process(target=work)
    with locks.mutex("parent").lock():
        worker.start()
        worker.join()
        # A listing shows the claims of a dead process too.
        print(worker.exitcode, *(queue.name for queue in locks.inspect()))
"""


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_worker_releases_its_locks_after_its_threads(url: str, tmp_path: Path, method: str) -> None:
    (program := tmp_path / "program.py").write_text(WORKER)
    output = subprocess.check_output([sys.executable, program, url, method], text=True, timeout=3 * PATIENCE)
    assert output.split() == ["True", "0", "parent"]


def test_an_asynchronous_exception_ends_a_wait(locks: lh.Client, other: lh.Client) -> None:
    class TimeLimit(BaseException):
        pass

    def wait() -> None:
        with locks.mutex("m").lock():
            pass

    with ThreadPoolExecutor(1) as pool, other.mutex("m").lock():
        thread, waiter = pool.submit(get_ident).result(), pool.submit(wait)
        eventually(lambda: len(claims(other)) == 2)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(TimeLimit))
        assert isinstance(waiter.exception(PATIENCE), TimeLimit)
        eventually(lambda: len(claims(other)) == 1)


def test_a_django_handle_of_release_0_7_loads(tmp_path: Path) -> None:
    queued = (
        "gASV4gAAAAAAAACMD2xlYXNlaG9sZF9sb2Nrc5SMBU11dGV4lJOUKYGUfZQojAdfY2xpZW50lIwXbGVhc2Vob2xkX2xvY2tzLl9u"
        "YXRpdmWUjAZDbGllbnSUk5QojAlmdW5jdG9vbHOUjAdwYXJ0aWFslJOUjBZsZWFzZWhvbGRfbG9ja3MuZGphbmdvlIwOX2Fubm91"
        "bmNlZF91cmyUk5SFlFKUKGgOjAdkZWZhdWx0lE6GlH2UTnSUYk5OTol0lFKUjAZfbmFtZXOUXZSMBnJlcG9ydJRhjAZfdGVybXOU"
        "KE5OTk6JiXSUdWIu"
    )
    code = f"""
        import base64, pickle
        from django.conf import settings
        database = dict(ENGINE="django.db.backends.sqlite3", NAME="{tmp_path}/app.db")
        settings.configure(DATABASES=dict(default=database))
        with pickle.loads(base64.b64decode("{queued}")).lock():
            print(lh.django.connect().mutex("report").locked())
    """
    assert run("memory:", code) == "True"
