"""A call that is cancelled before its function begins does not count as a start of the job."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from support import in_loop

import leasehold_locks as lh


@in_loop
async def test_a_job_runs_once_wherever_its_first_call_is_cancelled(
    server: Callable[[str], str], name: str
) -> None:
    async with lh.aio.connect(server("redis")) as locks:
        runs = []

        @locks.exclusive(name + "/{delay}", once_for="day", at_most_once=True)
        async def job(delay: int) -> None:
            runs.append(delay)

        await locks.inspect(name)
        for delay in range(100):
            call = asyncio.create_task(job(delay))
            await asyncio.sleep(delay / 10_000)
            call.cancel()
            await asyncio.wait([call])
            while await locks.mutex(f"{name}/{delay}").locked():
                pass
            # A cancellation just after the work makes the only run a failed one.
            with suppress(lh.Refused):
                await job(delay)
        assert runs == list(range(100))
