"""Reservations, which stay only if their caller has received the token."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import claims, eventually, in_loop, is_free, run

import leasehold_locks as lh


@pytest.mark.parametrize("is_cancelled", [True, False])
@in_loop
async def test_cancelling_a_call_that_the_engine_has_answered_withdraws_it(locks, other, is_cancelled):
    call = asyncio.create_task(locks.aio.mutex("queued").reserve(3600))
    await asyncio.sleep(0)
    # This blocks the loop, so the task cannot receive its token.
    eventually(lambda: [claim.ttl_left > 60 for claim in claims(other)] == [True])
    if is_cancelled:
        call.cancel()
        await asyncio.wait([call])
        eventually(lambda: is_free(other.mutex("queued")))
    else:
        token = await call
        locks.close()
        assert type(token) is int
        assert not is_free(other.mutex("queued"))
        assert other.mutex("queued").end_reservation(token)


def test_a_signal_that_comes_just_before_the_answer_withdraws_it(url, locks):
    code = """
        import sqlite3
        mutex = locks.mutex("queued")
        assert not mutex.locked()
        writer = sqlite3.connect(sys.argv[1].removeprefix("sqlite:"), check_same_thread=False)
        writer.execute("BEGIN IMMEDIATE")
        def interrupt():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            writer.rollback()
        try:
            threading.Timer(0.1, interrupt).start()
            mutex.reserve(3600)
        except KeyboardInterrupt:
            print("interrupted")
    """
    assert run(url, code) == "interrupted"
    assert is_free(locks.mutex("queued"))


@pytest.mark.parametrize("timeout", [600, None])
def test_a_reservation_keeps_its_place_in_the_queue(locks, other, timeout):
    with ThreadPoolExecutor() as threads:
        with other.mutex("m").lock() as guard:
            assert locks.mutex("m").reserve(3600) is None
            first = threads.submit(locks.mutex("m").reserve, 3600, timeout=timeout)
            eventually(lambda: len(claims(other)) == 2)
            second = threads.submit(other.mutex("m").acquire)
            eventually(lambda: len(claims(other)) == 3)
        assert first.result() > guard.token
        assert not second.done()
        assert other.mutex("m").end_reservation(first.result())
        second.result().release()


def test_extending_never_shortens_or_revives(locks, other):
    token, mutex = locks.mutex("m").reserve(600), other.mutex("m")
    assert mutex.extend_reservation(token, 7200) == 7200
    assert mutex.extend_reservation(token, 1) > 3600
    with pytest.raises(lh.InvalidInput, match="at most"):
        mutex.extend_reservation(token, 32 * 24 * 3600)
    assert mutex.end_reservation(token)
    with pytest.raises(lh.Lost):
        mutex.extend_reservation(token, 600)
    assert is_free(mutex)


def test_permits_and_members(locks, other):
    slots, pool = locks.semaphore("slots", 3), locks.pool("gpu", [0, 1])
    token = slots.reserve(600, permits=2)
    assert slots.reserve(600, permits=2) is None
    assert slots.reserve(600) > token
    assert slots.extend_reservation(token, 7200) == 7200
    assert slots.end_reservation(token)
    assert slots.reserve(600, permits=2)
    tokens = dict([pool.reserve(600), pool.reserve(600)])
    assert pool.reserve(600) is None
    assert other.mutex("gpu/1").end_reservation(tokens["1"])
    assert pool.reserve(600, timeout=600)[0] == "1"


@in_loop
async def test_asyncio_waits_and_a_cancelled_wait_leaves_nothing(locks, other):
    slots, pool = locks.aio.semaphore("slots", 1), locks.aio.pool("gpu", [0])
    token = await slots.reserve(600)
    assert await slots.extend_reservation(token, 7200) == 7200
    member, first = await pool.reserve(600)
    cancelled = asyncio.create_task(slots.reserve(600, timeout=None))
    waiting = asyncio.create_task(pool.reserve(600, timeout=600))
    await asyncio.to_thread(eventually, lambda: len(claims(other)) >= 4)
    cancelled.cancel()
    assert await slots.end_reservation(token)
    assert await locks.aio.mutex(f"gpu/{member}").end_reservation(first)
    _, second = await waiting
    eventually(lambda: [claim.token for claim in claims(other)] == [second])


def test_closing_the_client_ends_a_wait(locks, other):
    with ThreadPoolExecutor() as threads, other.mutex("m").lock():
        waiting = threads.submit(locks.mutex("m").reserve, 600, timeout=None)
        eventually(lambda: len(claims(other)) == 2)
        locks.close()
        with pytest.raises(lh.Closed):
            waiting.result()
    eventually(lambda: not claims(other))


def test_a_token_enters_a_fence(locks, tmp_path):
    mutex = locks.mutex("a b")
    token = mutex.reserve(600)
    file = lh.fence.file(mutex.sequencer(token), tmp_path / "out")
    file.write(b"reserved")
    mutex.end_reservation(token)
    with mutex.lock() as guard:
        assert mutex.sequencer(guard.token) == guard.sequencer
        lh.fence.file(guard, tmp_path / "out")
    with pytest.raises(lh.Stale):
        file.write(b"late")


@pytest.mark.parametrize("kind", ["mutex", "pool", "all"])
def test_a_busy_error_names_the_holder_after_a_wait_but_not_after_a_try(kind):
    with lh.connect("memory:", owner="ada") as locks:
        locks.mutex("env/b", payload="customer demo").reserve(3600)
        names = {"mutex": ["env/b"], "pool": ["env", ["b"]], "all": [["env/a", "env/b"]]}[kind]
        lock = getattr(locks, kind)(*names)
        holder = r'`env/b` was held by ada \(reserved until 2\S+Z, for another .*"customer demo"$'
        with pytest.raises(lh.Busy, match=f"after 1 s; {holder}"), lock.lock(1):
            pass
        with pytest.raises(lh.Busy, match=r"after 0 s$"), lock.lock(0):
            pass
        assert locks.mutex("env/b").reserve(600, timeout=0.1) is None


def test_a_client_lists_only_a_few_of_many_busy_locks(locks, other):
    async def is_named(name):
        with pytest.raises(lh.Busy) as busy:
            async with locks.aio.mutex(name).lock(1):
                pass
        return "was held by" in str(busy.value)

    async def count():
        return sum(await asyncio.gather(*map(is_named, names)))

    names = [f"item/{number}" for number in range(20)]
    with other.all(names).lock():
        assert asyncio.run(count()) == 8


def test_a_caller_that_keeps_waiting_logs_the_holder(locks, other, caplog):
    caplog.set_level(logging.INFO, "leasehold_locks")
    token = other.mutex("staging", payload="demo").reserve(3600)
    with ThreadPoolExecutor() as threads, other.mutex("build", payload="v2").lock():
        waiters = [
            threads.submit(locks.mutex(name).reserve, 600, timeout=None) for name in ("staging", "build")
        ]
        try:
            eventually(lambda: '"demo"' in caplog.text and '"v2"' in caplog.text)
        finally:
            other.mutex("staging").end_reservation(token)
    assert all(waiter.result() for waiter in waiters)
    levels = {record.levelname: record.getMessage() for record in caplog.records}
    assert "`staging` was held by other (reserved until" in levels["WARNING"]
    assert "`build` was held by other" in levels["INFO"]
