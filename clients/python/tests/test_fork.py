"""Forks happen in scripts, because a test's own process has pytest's threads."""

from pathlib import Path

from support import PATIENCE, eventually, is_free, read_line, run, script

import leasehold_locks as lh

HELPERS = "from support import in_child, is_free; import pytest"


def test_a_child_neither_uses_nor_releases_inherited_locks(url: str) -> None:
    code = """
        import gc
        guards = [locks.mutex(name).acquire() for name in ("released", "collected", "kept")]
        with locks.mutex("with").lock() as guard, locks.election("e").campaign("a:80") as campaign:
            term = campaign.elected()
            if pid := os.fork():
                assert os.waitpid(pid, 0)[1] == 0
                print([queue.name for queue in locks.inspect()])
            else:
                assert not (guard.valid or guard.remaining or term.is_current or campaign.term)
                with pytest.raises(lh.Lost, match="parent"):
                    guard.check()
                with pytest.raises(lh.Closed, match="parent"):
                    campaign.elected()
                guards[0].release()
                del guards[1]
                gc.collect()
                assert not is_free(locks.mutex("with"))
                with locks.mutex("own").lock() as own:
                    assert own.token > guard.token
                    assert locks.inspect("own")[0].claims[0].owner.endswith(f":{os.getpid()}")
        # The child leaves the block, and runs the exit handler.
    """
    assert run(url, code, before=HELPERS) == "['collected', 'e', 'kept', 'released', 'with']"


def test_a_child_waits_for_its_parents_lock_and_logs_by_itself(url: str) -> None:
    code = """
        import asyncio, logging
        async def lock():
            async with locks.aio.mutex("m").lock():
                pass
        def child():
            logged = threading.Event()
            logging.getLogger("leasehold_locks").addFilter(lambda record: logged.set())
            asyncio.run(lock())
            locks.mutex("m", fenced=True).acquire().release()
            logged.wait()
            in_child(lambda: locks.mutex("m").acquire().release())
        asyncio.run(lock())
        guard = locks.mutex("m").acquire()
        def release():
            while len(locks.inspect()[0].claims) < 2:
                pass
            guard.release()
        threading.Thread(target=release).start()
        in_child(child)
        print("done")
    """
    assert run(url, code, before=HELPERS) == "done"


def test_a_child_can_lock_whenever_it_was_forked(url: str, tmp_path: Path) -> None:
    code = f"""
        import sqlite3
        application = sqlite3.connect({str(tmp_path / "application.db")!r})
        application.execute("PRAGMA journal_mode = WAL")
        def lock():
            locks.mutex("m").acquire().release()
        def repeat(work):
            while True:
                work()
        for work in (lock, lock, locks.inspect, lambda: lh.connect(url).inspect()):
            threading.Thread(target=repeat, args=[work], daemon=True).start()
        for _ in range(30):
            in_child(lock)
        print("done")
    """
    assert run(url, code, before=HELPERS) == "done"


def test_the_first_lock_imports_nothing_that_a_fork_could_leave_unfinished(url: str) -> None:
    code = """
        imported = set(sys.modules)
        with locks.mutex("m").lock():
            pass
        print(sys.modules.keys() - imported)
    """
    assert run(url, code) == "set()"


def test_a_child_can_lock_if_it_was_forked_during_the_first_lock_of_another_thread() -> None:
    code = """
        import ctypes, functools, operator
        locks.inspect()
        keep_gil = functools.partial(ctypes.PyDLL(None).usleep, 200_000)
        # No bytecode runs between these calls, so this thread gets the GIL when the lock first releases it.
        calls = [keep_gil, functools.partial(sys.setswitchinterval, 60), locks.mutex("m").lock().__enter__]
        threading.Thread(target=list, args=[map(operator.call, calls)]).start()
        keep_gil()
        in_child(lambda: locks.mutex("m").acquire().release())
        print("done")
        os._exit(0)
    """
    assert run("memory:", code, before=HELPERS) == "done"


def test_a_child_keeps_its_sqlite_lock_after_its_parent_has_closed_the_file(url: str) -> None:
    code = """
        locks.inspect()
        is_holding, report = os.pipe()
        if os.fork():
            os.read(is_holding, 1)
            locks.close()
            sys.exit()
        with locks.mutex("m").lock() as guard:
            os.write(report, b"x")
            input()
            print(len(locks.inspect()))
    """
    with script(url, code, before=HELPERS) as process:
        assert process.wait(PATIENCE) == 0
        for _ in range(2):
            # Closing deletes the write-ahead log, unless the child has POSIX locks of its own.
            assert run(url, "print(locks.mutex('m').acquire(0)); locks.close()") == "None"
        print(file=process.stdin, flush=True)
        assert read_line(process) == "1"


def test_a_dead_parents_sqlite_lock_lasts_until_its_children_exit(url: str, locks: lh.Client) -> None:
    code = """
        guard = locks.mutex("m").acquire()
        if os.fork() == 0:
            input()
        os._exit(0)
    """
    with script(url, code) as process:
        process.wait()
        assert not is_free(locks.mutex("m"))
        print(file=process.stdin, flush=True)
        eventually(lambda: is_free(locks.mutex("m")))


def test_a_host_may_end_python_in_an_exit_handler_of_c(url: str, locks: lh.Client) -> None:
    code = """
        import atexit, ctypes
        guard = locks.mutex("a").acquire()
        atexit.register(lambda: print(locks.mutex("b").acquire().release()))
        libc, handler = ctypes.CDLL(None), ctypes.CFUNCTYPE(None)(atexit._run_exitfuncs)
        libc.__cxa_atexit(handler, None, None)
        libc.exit(0)
    """
    assert (run(url, code), locks.inspect()) == ("None", [])


def test_a_daemon_locks_after_closing_its_descriptors(url: str) -> None:
    code = """
        import socket
        def daemon(generations):
            os.closerange(3, 1024)
            pairs = [socket.socketpair() for _ in range(20)]
            for end in sum(pairs, ()):
                end.send(b"x")
            assert is_free(locks.mutex("m"))
            assert all(end.recv(1, socket.MSG_DONTWAIT) == b"x" for end in sum(pairs, ()))
            if generations:
                in_child(lambda: daemon(generations - 1))
        def crowded():
            for number in range(3, 240):
                os.dup2(0, number)
            with pytest.raises(lh.Unavailable, match="closed after a fork"):
                locks.mutex("m").locked()
        print(locks.mutex("m").locked())
        in_child(lambda: daemon(1))
        in_child(crowded)
    """
    assert run(url, code, before=HELPERS) == "False"
