"""The Python worker of ../survey.py, which describes its input and output. It also sets the scenes."""

import functools
import sys
import uuid
from contextlib import ExitStack
from importlib import import_module
from typing import Any

import leasehold_locks as lh

OWNER_ID, RESERVED_SECONDS = "survey", 600


@functools.cache
def database(url: str) -> Any:
    connection = import_module("psycopg").connect(url, autocommit=True)
    connection.execute(lh.fence.schema("postgresql"))
    return connection


def call(locks: lh.Client, feature: str, name: str, size: int) -> None:
    names = (f"{name}/{nth}" for nth in range(size))
    with ExitStack() as held:
        match feature:
            case "mutex":
                held.enter_context(locks.mutex(name).lock())
            case "read":
                held.enter_context(locks.rwlock(name).read())
            case "permit":
                held.enter_context(locks.semaphore(name, size + 1).lock())
            case "all":
                held.enter_context(locks.all(names).lock())
            case "pool":
                held.enter_context(locks.pool(name, range(size)).lock())
            case "locked":
                locks.all(names).locked()
            case "job":
                locks.exclusive(name, once_for=uuid.uuid4().hex)(lambda: None)()
            case "election":
                held.enter_context(locks.election(name).campaign("here")).elected()
            case "reservation":
                mutex = locks.mutex(name)
                token = mutex.reserve(60, timeout=None) or 0
                mutex.extend_reservation(token, 120)
                mutex.end_reservation(token)
            case "listing":
                locks.inspect(f"{name}/")
            case "fence":
                holders = [f"exclusive:{token}:{each}" for token, each in enumerate(names, 1)]
                held.enter_context(lh.fence.psycopg(holders, database(sys.argv[1])))
            case _:
                step, kind = feature.split(":")
                by_owner_id(locks, step, kind, name, size)


def by_owner_id(locks: lh.Client, step: str, kind: str, name: str, size: int) -> None:
    lock: lh.Mutex | lh.Semaphore | lh.Pool
    match kind:
        case "mutex":
            lock = locks.mutex(name)
        case "permit":
            lock = locks.semaphore(name, size + 1)
        case _:
            lock = locks.pool(name, range(size))
    match step:
        case "reserve":
            lock.reserve(RESERVED_SECONDS, owner_id=OWNER_ID)
            lock.end_reservation(owner_id=OWNER_ID)
        case "repeat":
            lock.reserve(RESERVED_SECONDS, owner_id=OWNER_ID)
        case "extend":
            lock.extend_reservation(duration=RESERVED_SECONDS, owner_id=OWNER_ID)
        case _:
            with lock.work_under(owner_id=OWNER_ID):
                pass


def set_scene(locks: lh.Client, scene: str, name: str, size: int) -> list[object]:
    """Returns the guards that the scene holds."""
    match scene:
        case "hold-locks" | "hold-half":
            count = size // 2 if scene == "hold-half" else size
            return [locks.all(f"{name}/{nth}" for nth in range(count)).acquire()]
        case "hold-reads":
            return [locks.rwlock(name).acquire_read() for _ in range(size)]
        case "hold-permits":
            return [locks.semaphore(name, size + 1).acquire() for _ in range(size)]
        case _:
            for _ in range(size):
                call(locks, "job", name, size)
            return []


def main() -> None:
    guards = []
    with lh.connect(sys.argv[1]) as locks:
        for feature, name, size, count in map(str.split, sys.stdin):
            for _ in range(int(count)):
                if "-" in feature:
                    guards += set_scene(locks, feature, name, int(size))
                else:
                    call(locks, feature, name, int(size))
            print("done:", flush=True)


if __name__ == "__main__":
    main()
