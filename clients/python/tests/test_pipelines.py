"""The file fence and `as_lock`."""

import gc
import multiprocessing
import os
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import pytest

import leasehold_locks as lh


def test_a_paused_writer_cannot_replace_newer_output(tmp_path):
    path = tmp_path / "out/day.csv"
    path.parent.mkdir()
    old = lh.fence.file("exclusive:1:day", path)
    assert old.read() is None

    def write_late():
        with old.replacing() as draft:
            draft.write_text("old")
            lh.fence.file("exclusive:2:day", str(path)).write(b"new")

    for access in (
        write_late,
        old.read,
        lambda: old.write(b"old"),
        lambda: lh.fence.file("exclusive:1:day", path),
    ):
        with pytest.raises(lh.Stale) as refusal:
            access()
        assert (refusal.value.token, refusal.value.seen) == (1, 2)
    files = {each.name: each.read_text() for each in path.parent.iterdir()}
    assert files == {"day.csv": "new", ".day.csv.lock": "", ".day.csv.marks": "2 0\n"}


def test_a_draft_replaces_the_file_only_if_its_block_succeeds(locks, tmp_path):
    path = tmp_path / "day.csv"
    path.write_text("before")
    path.chmod(0o600)
    with locks.mutex("day").lock() as guard, lh.fence.file(guard, path) as file:
        with pytest.raises(FileNotFoundError), file.replacing():
            pass
        with pytest.raises(ZeroDivisionError), file.replacing() as draft:
            draft.write_text("half") / 0
        assert file.read() == b"before"
        with file.replacing() as draft:
            assert (draft.name, draft.parent.stat().st_mode & 0o77) == ("day.csv", 0)
            draft.write_text("after")
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("after", 0o600)


def test_a_draft_with_other_files_beside_it_replaces_nothing(tmp_path: Path) -> None:
    file = lh.fence.file("exclusive:1:shops", tmp_path / "shops.shp")
    file.write(b"old")

    def export(keeps_index: bool) -> None:
        with file.replacing() as draft:
            draft.write_text("new")
            draft.with_suffix(".dbf").write_text("new")
            if not keeps_index:
                draft.with_suffix(".dbf").unlink()

    with pytest.raises(OSError, match=r"shops\.shp was not replaced.*shops\.dbf"):
        export(keeps_index=True)
    assert file.read() == b"old"
    export(keeps_index=False)
    assert file.read() == b"new"


def test_the_next_holder_removes_a_killed_writers_draft(tmp_path: Path) -> None:
    killed = """if True:
        import os, leasehold_locks as lh
        with lh.fence.file("exclusive:1:day", os.environ["FILE"]).replacing() as draft:
            draft.write_text("half")
            os._exit(0)"""
    path = tmp_path / "day.csv"
    subprocess.run([sys.executable, "-c", killed], env=os.environ | {"FILE": str(path)}, check=True)
    assert len(list(tmp_path.rglob("day.csv"))) == 1
    lh.fence.file("exclusive:2:day", path)
    assert {each.name for each in tmp_path.iterdir()} == {".day.csv.lock", ".day.csv.marks"}


def test_a_writer_whose_draft_was_removed_gets_stale(tmp_path: Path) -> None:
    path = tmp_path / "day.csv"

    def write_late() -> None:
        with lh.fence.file("exclusive:1:day", path).replacing() as draft:
            lh.fence.file("exclusive:2:day", path)
            draft.write_text("late")

    with pytest.raises(lh.Stale) as refusal:
        write_late()
    assert isinstance(refusal.value.__cause__, FileNotFoundError)


def test_a_file_fence_names_bad_input(tmp_path):
    (tmp_path / "folder").mkdir()
    with pytest.raises(IsADirectoryError, match="folder"):
        lh.fence.file("exclusive:1:day", tmp_path / "folder").read()
    with pytest.raises(FileNotFoundError, match="create it first"):
        lh.fence.file("exclusive:1:day", tmp_path / "missing/day.csv")
    with pytest.raises(lh.InvalidInput, match="a sequencer looks like"):
        lh.fence.file("1", tmp_path / "day.csv")


def test_as_lock_has_the_methods_of_a_lock(locks, other):
    lock, rival = locks.mutex("m").as_lock(), other.mutex("m").as_lock()
    with lock as entered:
        assert (entered, lock.locked(), rival.locked()) == (True, True, True)
        copy = pickle.loads(pickle.dumps(lock))
        for each in lock, rival, copy:
            assert (each.acquire(blocking=False), each.acquire(timeout=0)) == (False, False)
        with pytest.raises(RuntimeError, match="does not hold"):
            copy.release()
    assert copy.acquire()
    with ThreadPoolExecutor() as pool:
        pool.submit(copy.release).result()
    assert not lock.locked()
    with pytest.raises(ValueError, match="timeout"):
        lock.acquire(blocking=False, timeout=1)


def test_an_unstored_lock_stays_held(locks):
    assert locks.mutex("m").as_lock().acquire()
    gc.collect()
    assert locks.mutex("m").locked()
    lh._lock._held.copy().pop().release()


def test_a_reentrant_mutex_gives_a_reentrant_lock(locks):
    lock = locks.mutex("m", reentrant=True).as_lock()
    with lock:
        with lock:
            pass
        with ThreadPoolExecutor() as pool, pytest.raises(RuntimeError, match="another thread"):
            pool.submit(lock.release).result()
        assert lock.locked()
    assert not lock.locked()


def test_a_thread_that_has_lost_the_lock_does_not_release_its_successors(locks):
    lock = locks.mutex("m", at_most=1).as_lock()
    lock.acquire()
    with ThreadPoolExecutor() as pool:
        while lock._state()[1][0].valid:
            threading.Event().wait(0.01)
        assert not pool.submit(lock.acquire, timeout=0.2).result()
    with pytest.raises(lh.Lost):
        lock.release()


def increment(lock, path: Path):
    with lock:
        path.write_text(str(int(path.read_text()) + 1))


def test_processes_share_a_pickled_lock(locks, tmp_path):
    lock, path = locks.mutex("count").as_lock(), tmp_path / "count"
    path.write_text("0")
    with ProcessPoolExecutor(3, multiprocessing.get_context("spawn")) as pool:
        list(pool.map(increment, [lock] * 60, [path] * 60))
    assert path.read_text() == "60"
