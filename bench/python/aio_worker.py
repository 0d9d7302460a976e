"""A Python process of ../compare.py, which describes its input and output. Its tasks share an event loop."""

import asyncio
import itertools
import sys
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from importlib import import_module

from worker import DELETE, MYSQL_INSERT, POOL_SIZE, POSTGRES_INSERT, TABLE, TIMEOUT, TTL, mysql_options

# Takes the lock of a name for a block.
Lock = Callable[[str], AbstractAsyncContextManager[object]]


async def in_table(execute: Callable[..., Awaitable[bool]], insert: str) -> Lock:
    """The simplest lock in SQL, which cannot wait. `execute` returns whether it has changed one row."""
    await execute(TABLE)

    @asynccontextmanager
    async def lock(name: str) -> AsyncIterator[None]:
        row = (name, uuid.uuid4().hex)
        if not await execute(insert, *row):
            sys.exit(f"{name} is taken")
        yield
        await execute(DELETE, *row)

    return lock


async def connect(library: str, url: str) -> Lock:
    match library:
        case "leasehold":
            client = import_module("leasehold_locks").connect(url).aio
            return lambda name: client.mutex(name).lock(timeout=TIMEOUT)
        case "redis-py":
            client = import_module("redis.asyncio").from_url(url)
            return lambda name: client.lock(name, timeout=TTL, blocking_timeout=TIMEOUT)
        case "asyncpg":
            # By default, the pool spends a round trip on resetting each connection that it gets back.
            pool = await import_module("asyncpg").create_pool(
                url, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=lambda _: asyncio.sleep(0)
            )

            async def on_postgres(statement: str, *row: str) -> bool:
                status: str = await pool.execute(statement % ("$1", "$2")[: len(row)], *row)
                return status.endswith(" 1")

            return await in_table(on_postgres, POSTGRES_INSERT)
        case "asyncmy":
            pool = await import_module("asyncmy").create_pool(POOL_SIZE, POOL_SIZE, **mysql_options(url))

            async def on_mysql(statement: str, *row: str) -> bool:
                async with pool.acquire() as connection, connection.cursor() as cursor:
                    return bool(await cursor.execute(statement, row) == 1)

            return await in_table(on_mysql, MYSQL_INSERT)
    sys.exit(f"unknown library: {library}")


async def main(library: str, url: str, name: str, tasks: int) -> None:
    lock, numbers = await connect(library, url), itertools.count()

    async def hold_until(end: int) -> list[int]:
        times = []
        while time.monotonic_ns() < end:
            async with lock(f"{name}{next(numbers)}" if name.endswith("/") else name):
                times.append(time.monotonic_ns())
        return times

    while line := await asyncio.to_thread(sys.stdin.readline):
        times = await asyncio.gather(*(hold_until(int(line)) for _ in range(tasks)))
        print("times:", *itertools.chain(*times), flush=True)


if __name__ == "__main__":
    import_module("uvloop").run(main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])))
