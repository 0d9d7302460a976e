"""Counts under a lock in a pool of processes, while the parent holds another lock."""

import multiprocessing
import sys
from pathlib import Path

import leasehold_locks as lh


def increment(mutex: lh.Mutex, counter: Path) -> tuple[int, int]:
    with mutex.lock() as guard:
        count = int(counter.read_text()) + 1
        counter.write_text(str(count))
        return count, guard.token


def is_busy(locks: lh.Client, name: str) -> bool:
    return locks.mutex(name).acquire(timeout=0) is None


if __name__ == "__main__":
    method, url, name, counter = sys.argv[1:]
    locks = lh.connect(url)
    with (
        locks.mutex(f"{name}/parent").lock(),
        multiprocessing.get_context(method).Pool(4, maxtasksperchild=20) as pool,
    ):
        holds = sorted(pool.starmap(increment, [(locks.mutex(name), Path(counter))] * 100, chunksize=1))
        assert pool.apply(is_busy, (locks, f"{name}/parent"))
        pool.close()
        pool.join()
        assert is_busy(lh.connect(url), f"{name}/parent"), "a child released its parent's lock"
    counts, tokens = zip(*holds, strict=True)
    assert counts == tuple(range(1, 101))
    assert list(tokens) == sorted(set(tokens))
