"""The Python package against redis-py and python-redis-lock on one Redis, in alternating rounds."""

import asyncio
import multiprocessing
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from statistics import median
from typing import Any

import redis
import redis.asyncio
import redis_lock

import leasehold_locks as lh

ROUNDS, PROCESSES, TASKS, TTL = 7, 4, 64, 30

# Returns the context manager of one hold.
Lock = Callable[[], Any]


def connect(library: str, url: str) -> Lock:
    if library == "leasehold":
        return lh.connect(url).mutex("bench", ttl=TTL).lock
    client = redis.Redis.from_url(url, socket_timeout=None)
    lock = (
        client.lock("bench", timeout=TTL)
        if library == "redis-py"
        else redis_lock.Lock(client, "bench", expire=TTL)
    )
    return lambda: lock


def holds(library: str, url: str, seconds: float, barrier: Any = None) -> list[tuple[float, float]]:
    """Returns when each hold began and ended, by a clock that all processes share."""
    lock, times = connect(library, url), []
    with lock():
        pass
    if barrier:
        barrier.wait()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with lock():
            times.append((time.monotonic(), time.monotonic()))
    return times


def pairs(url: str, seconds: float, library: str) -> float:
    return len(holds(library, url, seconds)) / seconds


def refused_tries(url: str, seconds: float, library: str) -> float:
    """Another client of the same library holds the lock."""
    attempt: Callable[[], object]
    if library == "leasehold":
        attempt = partial(lh.connect(url).mutex("bench", ttl=TTL).acquire, timeout=0)
    else:
        attempt = partial(connect(library, url)().acquire, blocking=False)
    with connect(library, url)():
        attempt()  # Opens the connection.
        count, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            if attempt():
                sys.exit(f"{library}: two holders")
            count += 1
    return count / seconds


def handoffs(pool: ProcessPoolExecutor, barrier: Any, url: str, seconds: float, library: str) -> float:
    """Only a change of holder is a handoff."""
    workers = [pool.submit(holds, library, url, seconds, barrier) for _ in range(PROCESSES)]
    history = sorted((*hold, nth) for nth, worker in enumerate(workers) for hold in worker.result())
    if any(later[0] < earlier[1] for earlier, later in pairwise(history)):
        sys.exit(f"{library}: two holders")
    return sum(earlier[2] != later[2] for earlier, later in pairwise(history)) / seconds


async def async_pairs(url: str, seconds: float, library: str) -> float:
    """Each task has a lock of its own."""

    async def task(name: str, end: float) -> int:
        ours = library == "leasehold"
        lock, count = client.mutex(name, ttl=TTL) if ours else client.lock(name, timeout=TTL), 0
        while time.monotonic() < end or not count:
            async with lock.lock() if ours else lock:
                count += 1
        return count

    async def run(seconds: float) -> float:
        began = time.monotonic()
        counts = await asyncio.gather(*(task(f"bench/{nth}", began + seconds) for nth in range(TASKS)))
        return sum(counts) / (time.monotonic() - began)

    async with lh.aio.connect(url) if library == "leasehold" else redis.asyncio.Redis.from_url(url) as client:
        await run(0)  # Opens the connections.
        return await run(seconds)


def import_millis(library: str) -> float:
    module = "leasehold_locks" if library == "leasehold" else "redis"
    program = f"import time; began = time.perf_counter(); import {module}; print(time.perf_counter() - began)"
    return float(subprocess.check_output([sys.executable, "-c", program])) * 1000


@contextmanager
def redis_server() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            if not any("Ready to accept" in line for line in server.stdout or ()):
                sys.exit("redis-server did not start")
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()


def row(title: str, measure: Callable[[str], float], peer: str) -> None:
    rounds = []
    for nth in range(ROUNDS):
        figures = {library: measure(library) for library in ("leasehold", peer)[:: -1 if nth % 2 else 1]}
        rounds.append((figures["leasehold"], figures[peer], figures["leasehold"] / figures[peer]))
    ours, theirs, ratio = (f"{float(f'{median(column):.3g}'):,.10g}" for column in zip(*rounds, strict=True))
    print(f"| {title} | {peer} | {ours} | {theirs} | {ratio} |", flush=True)


def main(seconds: float = 1) -> None:
    print("| workload | peer | leasehold | the peer | ratio |\n| --- | --- | --: | --: | --: |")
    context = multiprocessing.get_context("spawn")
    with redis_server() as url, context.Manager() as manager, ProcessPoolExecutor(PROCESSES, context) as pool:
        row("pairs/s, one thread", partial(pairs, url, seconds), "redis-py")
        row("refused tries/s, one thread", partial(refused_tries, url, seconds), "redis-py")
        contend = partial(handoffs, pool, manager.Barrier(PROCESSES), url, seconds)
        row(f"handoffs/s, {PROCESSES} processes", contend, "python-redis-lock")
        row(
            f"pairs/s, {TASKS} asyncio tasks",
            lambda library: asyncio.run(async_pairs(url, seconds, library)),
            "redis-py",
        )
    row("`import`, ms", import_millis, "redis-py")


if __name__ == "__main__":
    main(*map(float, sys.argv[1:]))
