"""A Python process of ../compare.py, which describes its input and output. Each task is a thread."""

import itertools
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module
from queue import SimpleQueue
from typing import Any
from urllib.parse import urlsplit

TTL, TIMEOUT, POOL_SIZE = 30, 5, 10
TABLE = "CREATE TABLE IF NOT EXISTS held (name varchar(255) PRIMARY KEY, owner char(32), expires timestamp)"
POSTGRES_INSERT = f"INSERT INTO held VALUES (%s, %s, now() + interval '{TTL} s') ON CONFLICT DO NOTHING"
MYSQL_INSERT = f"INSERT IGNORE INTO held VALUES (%s, %s, now() + INTERVAL {TTL} SECOND)"
DELETE = "DELETE FROM held WHERE name = %s AND owner = %s"

# Takes the lock of a name for a block.
Lock = Callable[[str], AbstractContextManager[object]]


def in_table(open_connection: Callable[[], Any], insert: str, tasks: int) -> Lock:
    """The simplest lock in SQL, which cannot wait."""
    pool: SimpleQueue[Any] = SimpleQueue()
    for _ in range(min(tasks, POOL_SIZE)):
        pool.put(open_connection().cursor())

    def execute(statement: str, *row: str) -> int:
        cursor = pool.get()
        cursor.execute(statement, row)
        changed: int = cursor.rowcount
        pool.put(cursor)
        return changed

    @contextmanager
    def lock(name: str) -> Iterator[None]:
        row = (name, uuid.uuid4().hex)
        if execute(insert, *row) != 1:
            sys.exit(f"{name} is taken")
        yield
        execute(DELETE, *row)

    execute(TABLE)
    return lock


def mysql_options(url: str) -> dict[str, object]:
    at = urlsplit(url)
    return {
        "host": at.hostname,
        "port": at.port,
        "user": at.username,
        "database": at.path[1:],
        "autocommit": True,
    }


def connect(library: str, url: str, tasks: int) -> Lock:
    match library:
        case "leasehold" | "leasehold, try":
            client = import_module("leasehold_locks").connect(url)
            timeout = TIMEOUT if library == "leasehold" else 0
            return lambda name: client.mutex(name).lock(timeout=timeout)
        case "redis-py":
            client = import_module("redis").from_url(url)
            return lambda name: client.lock(name, timeout=TTL, blocking_timeout=TIMEOUT)
        case "python-redis-lock":
            client = import_module("redis").from_url(url, socket_timeout=None)
            lock = import_module("redis_lock").Lock
            return lambda name: lock(client, name, expire=TTL)
        case "psycopg" | "psycopg, unprepared":
            threshold = 0 if library == "psycopg" else None
            options = {"autocommit": True, "prepare_threshold": threshold}
            return in_table(lambda: import_module("psycopg").connect(url, **options), POSTGRES_INSERT, tasks)
        case "PyMySQL":
            return in_table(
                lambda: import_module("pymysql").connect(**mysql_options(url)), MYSQL_INSERT, tasks
            )
    sys.exit(f"unknown library: {library}")


def main(library: str, url: str, name: str, tasks: int) -> None:
    lock, numbers = connect(library, url, tasks), itertools.count()

    def hold_until(end: int, pause_millis: int = 0) -> list[int]:
        times = []
        while time.monotonic_ns() < end:
            with lock(f"{name}{next(numbers)}" if name.endswith("/") else name):
                times.append(time.monotonic_ns())
            if pause_millis:
                time.sleep(pause_millis / 1000)
        return times

    with ThreadPoolExecutor(tasks) as threads:
        for line in sys.stdin:
            arguments = ([int(word)] * tasks for word in line.split())
            print("times:", *itertools.chain(*threads.map(hold_until, *arguments)), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]))
