"""16 threads share one client. `.ci/python free-threaded` runs this without the GIL."""

import sys
import sysconfig
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import pytest
from sqlalchemy import NullPool, create_engine
from support import PATIENCE, is_free, run, script

import leasehold_locks as lh

pytestmark = [pytest.mark.long, pytest.mark.threads]
THREADS = 16
needs_free_threading = pytest.mark.skipif(
    not sysconfig.get_config_var("Py_GIL_DISABLED"), reason="it has the GIL"
)


def in_threads(work: Callable[[int], object], rounds: int = 1) -> None:
    barrier = Barrier(THREADS, timeout=PATIENCE)

    def repeat(thread: int) -> None:
        barrier.wait()
        for _ in range(rounds):
            work(thread)

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(repeat, range(THREADS)))


@needs_free_threading
def test_the_import_leaves_the_gil_off(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHON_GIL", raising=False)
    assert run(url, "locks.inspect(); print(sys._is_gil_enabled())") == "False"
    assert not sys._is_gil_enabled()


@needs_free_threading
def test_a_lock_does_not_stop_the_other_threads() -> None:
    code = """
        import ctypes, gc, socket
        gc.disable()
        signal.alarm(30)
        locks.mutex("m").acquire().release()
        ours, theirs = socket.socketpair()
        # This call stays attached to the interpreter, so a stop of the world would wait for its end.
        command = f"echo >&{theirs.fileno()}; read line <&{theirs.fileno()}"
        theirs.set_inheritable(True)
        threading.Thread(target=ctypes.PyDLL(None).system, args=[command.encode()]).start()
        ours.recv(1)
        print(locks.mutex("m").acquire().release())
        ours.send(b"\\n")
    """
    assert run("memory:", code) == "None"


def test_holders_exclude_each_other_and_reenter(locks: lh.Client) -> None:
    inside, tokens = [], []

    def work(thread: int) -> None:
        with locks.mutex("m", reentrant=True).lock() as outer:
            inside.append(thread)
            with locks.mutex("m", reentrant=True).lock(0) as inner:
                assert inner.token == outer.token
            tokens.append(outer.token)
            assert inside == [thread]
            inside.clear()

    in_threads(work, 50)
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 50 * THREADS


def test_first_uses_at_once_share_one_connection() -> None:
    # Each connection to `memory:` has locks of its own.
    for _ in range(100):
        with lh.connect(lambda: "memory:") as locks:
            guards = []
            in_threads(lambda _: guards.append(locks.mutex("m").acquire(0)))  # noqa: B023
            [guard] = filter(None, guards)
            guard.release()


def test_fenced_updates_are_not_lost_and_progress_is_each_threads_own(tmp_path: Path, isolated_locks) -> None:
    locks, engine = (
        isolated_locks,
        create_engine(f"sqlite:///{tmp_path}/data.db?timeout=60", poolclass=NullPool),
    )
    with engine.begin() as db:
        db.exec_driver_sql(lh.fence.schema("sqlite"))
        db.exec_driver_sql("CREATE TABLE stock AS SELECT 0 AS sold")

    def sell(guard: lh.Guard) -> None:
        with engine.connect() as db, lh.fence.sqlalchemy(guard, db):
            sold = db.exec_driver_sql("SELECT sold FROM stock").scalar()
            db.exec_driver_sql(f"UPDATE stock SET sold = {sold + 1}")

    def lose(name: str, steps: str) -> None:
        with locks.mutex(name).lock() as guard:
            for step in steps.split():
                if step == "sell":
                    sell(guard)
                else:
                    locks.lost(name)

    def work(thread: int) -> None:
        for _ in range(5):
            with locks.mutex("stock").lock() as guard:
                sell(guard)
        for steps, progress in (
            ("lose sell", "rolled-back"),
            ("sell lose sell", "partial"),
        ):
            with pytest.raises(lh.Lost) as lost:
                lose(f"{thread}/{progress}", steps)
            assert lost.value.progress == progress

    in_threads(work)
    with engine.connect() as db:
        assert db.exec_driver_sql("SELECT sold FROM stock").scalar() == 6 * THREADS


LOCKING = f"""
        import asyncio, gc
        from support import in_child
        rounds = threading.Semaphore(0)
        async def in_loop(name):
            async with locks.aio.mutex(name).lock():
                pass
        def work(number):
            while True:
                with locks.mutex(str(number % 8), reentrant=True).lock() as guard:
                    locks.mutex(guard.name, reentrant=True).acquire().release()
                [locks.inspect, gc.collect, lh.connect(url).inspect, lambda: asyncio.run(in_loop("0")), list][
                    min(number, 4)
                ]()
                rounds.release()
        for number in range({THREADS}):
            threading.Thread(target=work, args=[number], daemon=True).start()
"""


@pytest.mark.parametrize("attempt", range(5))
def test_children_lock_and_the_process_exits_while_threads_lock(url: str, attempt: int) -> None:
    code = f"""{LOCKING}
        for _ in range(20):
            in_child(lambda: locks.mutex("child").acquire().release())
            rounds.acquire()
        print("done")
    """
    assert run(url, code) == "done"


@pytest.mark.parametrize("rounds", [0, 1, 2, 4, 8, 16, 32, 100])
def test_the_exit_releases_only_the_locks_of_ended_threads(url: str, locks: lh.Client, rounds: int) -> None:
    # The child keeps SQLite from noticing the end of the process.
    code = f"""
        guard, holding = locks.mutex("main").acquire(), threading.Event()
        if os.fork() == 0:
            os.close(1), os.close(2), os.read(0, 1), os._exit(0)
        def hold():
            with locks.mutex("daemon").lock():
                holding.set()
                time.sleep(600)
        threading.Thread(target=hold, daemon=True).start()
        holding.wait()
        {LOCKING}
        for _ in range({rounds}):
            rounds.acquire()
    """
    with script(url, code) as process:
        assert (process.wait(), process.stderr.read()) == (0, "")
        assert (is_free(locks.mutex("main")), is_free(locks.mutex("daemon"))) == (True, False)
