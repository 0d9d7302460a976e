import asyncio
import gc
import os
import threading
import time
from collections.abc import AsyncIterator, Callable

import pytest
from support import PATIENCE, claims, eventually, in_loop, is_free

import leasehold_locks as lh


async def until(condition: Callable[[], object]) -> None:
    await asyncio.to_thread(eventually, condition)


@in_loop
async def test_every_kind_of_lock(url: str, other: lh.Client) -> None:
    async with lh.aio.connect(url) as locks:
        async with locks.mutex("m").lock() as guard, locks.all(["b", "a"]).lock() as guards:
            assert (guard.valid, [lease.name for lease in guards]) == (True, ["b", "a"])
            assert [queue.name for queue in await locks.inspect()] == ["a", "b", "m"]
            assert await other.aio.mutex("m").acquire(0) is None
            assert await other.aio.all(["a"]).acquire(0) is None
            with pytest.raises(lh.Busy):
                async with other.aio.mutex("m").lock(0):
                    pass
        async with locks.rwlock("r").read(), locks.semaphore("s", 2).lock(permits=2):
            await (await other.aio.rwlock("r").acquire_read(0)).release()
            assert await other.aio.rwlock("r").acquire_write(0) is None
            assert await other.aio.semaphore("s", 2).acquire(0) is None
        async with locks.rwlock("r").write(0) as writer:
            assert writer.token > guard.token
    with pytest.raises(lh.Closed):
        await locks.inspect()


@in_loop
async def test_an_election(locks: lh.Client) -> None:
    election = locks.aio.election("e")
    follower = asyncio.create_task(election.next_leader())
    async with election.campaign("a:80") as campaign:
        term = await campaign.elected()
        assert (await follower).token == (await election.leader()).token == term.token
        assert not await term.wait_ended(0)
        await campaign.resign()
        assert await term.wait_ended()
    assert await election.leader() is None


@in_loop
async def test_tasks_lose_no_increment(locks: lh.Client) -> None:
    mutex, counter = locks.aio.mutex("m"), [0]

    async def count() -> None:
        async with mutex.lock():
            value = counter[0]
            await asyncio.sleep(0)
            counter[0] = value + 1

    await asyncio.gather(*(count() for _ in range(300)))
    assert counter == [300]


@in_loop
async def test_a_cancelled_waiter_leaves_no_claim(locks: lh.Client, other: lh.Client) -> None:
    with other.mutex("m").lock():
        waiter = asyncio.create_task(locks.aio.mutex("m").acquire())
        await until(lambda: len(claims(other)) == 2)
        waiter.cancel()
        await until(lambda: len(claims(other)) == 1)
    assert waiter.cancelled()


@in_loop
async def test_a_task_cancelled_after_the_grant_releases_without_a_minimum_hold(locks: lh.Client) -> None:
    with locks.mutex("m").lock():
        waiter = asyncio.create_task(locks.aio.mutex("m", at_least=600, payload="waiter").acquire())
        await until(lambda: len(claims(locks)) == 2)
    # The loop is blocked, so the task cannot take its guard.
    eventually(lambda: [claim.payload for claim in claims(locks) if claim.token] == ["waiter"])
    waiter.cancel()
    # The traceback stays alive.
    with pytest.raises(asyncio.CancelledError) as _cancelled:
        await waiter
    await until(lambda: locks.inspect() == [])


@in_loop
async def test_cancelling_at_any_step_leaves_no_claim(locks: lh.Client) -> None:
    async def work() -> None:
        while True:
            async with locks.aio.mutex("m", ttl=600).lock():
                await asyncio.sleep(0)

    tasks = []
    for steps in range(200):
        tasks.append(asyncio.create_task(work()))
        for _ in range(steps % 50):
            await asyncio.sleep(0)
        tasks[-1].cancel()
    await asyncio.wait(tasks)
    assert all(task.cancelled() for task in tasks)
    await until(lambda: locks.inspect() == [])


@in_loop
async def test_a_loss_cancels_the_body_and_raises_lost(locks: lh.Client) -> None:
    with pytest.raises(lh.Lost, match="at-most hold ended"):
        async with locks.aio.mutex("outer", at_most=0.5).lock(), locks.aio.mutex("inner").lock():
            await asyncio.Event().wait()
    assert asyncio.current_task().cancelling() == 0
    assert is_free(locks.mutex("inner"))


@in_loop
async def test_a_loss_while_the_loop_is_blocked_cancels_nothing_later(locks: lh.Client) -> None:
    with pytest.raises(lh.Lost):
        async with locks.aio.mutex("m", at_most=0.5).lock() as guard:
            eventually(lambda: not guard.valid)
    await locks.aio.inspect()
    assert asyncio.current_task().cancelling() == 0


@in_loop
async def test_another_cancellation_takes_precedence_over_a_loss(locks: lh.Client) -> None:
    async def work() -> None:
        async with locks.aio.mutex("m", at_most=0.5).lock():
            try:
                await asyncio.Event().wait()
            finally:
                asyncio.current_task().cancel()

    task = asyncio.create_task(work())
    await asyncio.wait([task])
    assert task.cancelled()


@in_loop
async def test_an_early_release_does_not_cancel_the_body(locks: lh.Client) -> None:
    async with locks.aio.mutex("m").lock() as guard:
        await guard.release()
        assert await locks.aio.inspect() == []


@in_loop
async def test_a_task_that_waits_for_its_own_lock_is_refused(locks: lh.Client) -> None:
    mutex = locks.aio.mutex("m")
    async with mutex.lock():
        with pytest.raises(RuntimeError, match="already holds"):
            await mutex.acquire()
        waiter = asyncio.create_task(mutex.acquire())
        await until(lambda: len(claims(locks)) == 2)
    await (await waiter).release()


@in_loop
async def test_a_blocked_loop_keeps_its_lock(locks: lh.Client) -> None:
    async with locks.aio.mutex("m", ttl=2).lock() as guard:
        time.sleep(guard.remaining + 0.1)  # noqa: ASYNC251
        assert guard.valid


@in_loop
async def test_closing_a_generator_releases_its_lock(locks: lh.Client) -> None:
    async def items() -> AsyncIterator[int]:
        async with locks.aio.mutex("m").lock():
            yield 1

    generator = items()
    await anext(generator)
    await generator.aclose()
    assert is_free(locks.mutex("m"))


def test_loops_share_a_client_and_leave_no_descriptor(locks: lh.Client) -> None:
    tokens = []

    async def work() -> None:
        async with locks.aio.mutex("m").lock(PATIENCE) as guard:
            tokens.append(guard.token)

    def count_sockets() -> int:
        gc.collect()
        return sum("socket:" in os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd"))

    asyncio.run(work())
    before = count_sockets()
    threads = [threading.Thread(target=lambda: [asyncio.run(work()) for _ in range(10)]) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (len(tokens), tokens) == (31, sorted(set(tokens)))
    eventually(lambda: count_sockets() <= before)


def test_a_loop_that_closes_over_its_tasks_leaves_no_claim(locks: lh.Client) -> None:
    @locks.exclusive("m")
    async def work() -> None:
        await asyncio.Event().wait()

    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)
    tasks = [loop.create_task(work()) for _ in range(2)]
    loop.run_until_complete(until(lambda: len(claims(locks)) == 2))
    loop.close()
    del tasks, loop
    gc.collect()
    eventually(lambda: locks.inspect() == [])
