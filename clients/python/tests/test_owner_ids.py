"""Reservations that belong to an owner id, and work under a reservation."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from support import PATIENCE, claims, eventually, in_loop, is_free, read_line, run, script

import leasehold_locks as lh

KINDS = {"mutex": (), "semaphore": (3,), "pool": (["a", "b"],)}
each_kind = pytest.mark.parametrize("kind", KINDS)


def handle(locks, kind):
    return getattr(locks, kind)("m", *KINDS[kind])


def states(lock):
    return [each.state for each in lock.reservations()]


@each_kind
def test_an_id_does_all_that_a_token_does_from_another_process(url, locks, kind):
    run(url, f"locks.{kind}('m', *{KINDS[kind]}, payload='demo').reserve(600, owner_id='job 7%')")
    lock = handle(locks, kind)
    [found] = lock.reservations()
    assert (found.state, found.owner_id, found.payload, found.worker) == ("idle", "job 7%", "demo", None)
    member = found.name.removeprefix("m/")
    assert lock.reserve(600, owner_id="job 7%") == ((member, found.token) if kind == "pool" else found.token)
    before = datetime.now(UTC)
    assert lock.extend_reservation(owner_id="job 7%", duration=7200) == 7200
    assert lock.reservations(owner_id="job 7%")[0].until > before + timedelta(hours=1)
    with lock.work_under(owner_id="job 7%") as guard:
        assert (guard.name, guard.token, states(lock)) == (found.name, found.token, ["in-use"])
        assert kind != "pool" or guard.member == member
    assert states(lock) == ["idle"]
    assert (lock.reservations(owner_id="job 8"), lock.end_reservation(owner_id="job 8")) == ([], False)
    assert [lock.end_reservation(owner_id="job 7%") for _ in range(2)] == [True, False]
    with pytest.raises(lh.Lost, match="owner id"):
        lock.extend_reservation(owner_id="job 7%", duration=600)
    with pytest.raises(lh.Lost, match="owner id"), lock.work_under(owner_id="job 7%"):
        pass
    eventually(lambda: not claims(locks))


def test_an_id_cannot_be_taken_for_a_token(locks):
    mutex = locks.mutex("m")
    token = mutex.reserve(600)
    assert not mutex.end_reservation(owner_id=str(token))
    for call in mutex.end_reservation, mutex.work_under:
        for arguments in {}, {"token": token, "owner_id": "a"}:
            with pytest.raises(TypeError, match="exactly one"):
                call(**arguments)
        with pytest.raises(TypeError, match="owner_id="):
            call("a")
        with pytest.raises(TypeError, match="must be a str"):
            call(owner_id=token)
    with pytest.raises(TypeError, match="duration="):
        mutex.extend_reservation(600, owner_id="a")
    for call in mutex.end_reservation, mutex.reservations, lambda **key: mutex.reserve(600, **key):
        with pytest.raises(lh.InvalidInput, match="empty"):
            call(owner_id="")
    with pytest.raises(lh.InvalidInput, match="POOL/MEMBER"):
        locks.pool("m", ["a"]).end_reservation(token)
    assert [(each.token, each.owner_id) for each in mutex.reservations()] == [(token, None)]


@each_kind
def test_calls_that_race_with_one_id_get_one_reservation(locks, other, kind):
    def reserve(client):
        return handle(client, kind).reserve(600, timeout=600, owner_id="a")

    with ThreadPoolExecutor(4) as threads:
        [made] = set(threads.map(reserve, [locks, other] * 2))
    [found] = handle(locks, kind).reservations()
    assert found.token == (made[1] if kind == "pool" else made)


def test_a_repeat_for_other_permits_is_refused(locks):
    slots = locks.semaphore("m", 3)
    assert slots.reserve(600, permits=2, owner_id="a")
    with pytest.raises(lh.Refused, match="2 of 3 permits"):
        slots.reserve(600, owner_id="a")


@in_loop
async def test_a_cancelled_call_leaves_the_queue_but_withdraws_no_grant(locks, other):
    mutex = locks.aio.mutex("m")
    granted = asyncio.create_task(mutex.reserve(3600, owner_id="a"))
    await asyncio.sleep(0)
    # This blocks the loop, so the task cannot receive its token.
    eventually(lambda: [claim.ttl_left > 60 for claim in claims(other)] == [True])
    granted.cancel()
    waiting = asyncio.create_task(mutex.reserve(3600, timeout=None, owner_id="b"))
    await asyncio.to_thread(eventually, lambda: len(claims(other)) == 2)
    waiting.cancel()
    await asyncio.wait([granted, waiting])
    await locks.aio.close()
    eventually(lambda: len(claims(other)) == 1)
    assert granted.cancelled()
    assert [each.owner_id for each in other.mutex("m").reservations()] == ["a"]


@in_loop
async def test_cancelled_work_leaves_the_reservation(locks, other):
    async def work():
        async with mutex.work_under(token):
            pytest.fail("the task was cancelled")

    mutex = locks.aio.mutex("m")
    token = await mutex.reserve(3600)
    task = asyncio.create_task(work())
    await asyncio.sleep(0)
    eventually(lambda: states(other.mutex("m")) == ["in-use"])
    task.cancel()
    await asyncio.wait([task])
    async with mutex.work_under(token) as guard:
        assert guard.token == token
    assert [each.state for each in await mutex.reservations()] == ["idle"]


def test_a_guard_that_its_caller_never_receives_leaves_the_reservation(locks, monkeypatch):
    mutex = locks.mutex("m")
    token = mutex.reserve(600)
    with monkeypatch.context() as patch:
        patch.setattr("leasehold_locks._transactions.tracker.Tracker._enter", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError), mutex.work_under(token):
            pass
    with mutex.work_under(token) as guard:
        assert guard.token == token
    assert states(mutex) == ["idle"]


def test_ending_waits_for_work_in_another_process(url, locks):
    code = """
        try:
            with locks.mutex("m", ttl=5).work_under(owner_id="a") as guard:
                print(guard.token)
                while guard.valid:
                    time.sleep(0.01)
                print("lost")
                input()
        except lh.Lost:
            print("raised")
    """
    mutex = locks.mutex("m")
    token = mutex.reserve(600, owner_id="a")
    with ThreadPoolExecutor() as threads, script(url, code) as worker:
        assert read_line(worker) == str(token)
        with pytest.raises(lh.Busy, match="other work"), mutex.work_under(token, timeout=0):
            pass
        ending = threads.submit(mutex.end_reservation, owner_id="a")
        assert read_line(worker) == "lost"
        eventually(lambda: states(mutex) == ["ending"])
        assert (is_free(mutex), ending.done()) == (False, False)
        assert worker.communicate("\n", PATIENCE)[0].strip() == "raised"
        assert ending.result()
    assert mutex.reserve(600, timeout=600, owner_id="a") > token


def test_ending_from_inside_the_block_does_not_wait(locks, other):
    mutex = locks.mutex("m", ttl=600)
    mutex.reserve(600, owner_id="a")
    seen = []

    def work():
        with mutex.work_under(owner_id="a") as guard:
            seen.extend([mutex.end_reservation(owner_id="a"), guard.valid])
            seen.extend(client.mutex("m").end_reservation(owner_id="a") for client in (locks, other))
            seen.extend([*states(mutex), is_free(other.mutex("m"))])

    with pytest.raises(lh.Lost):
        work()
    assert seen == [True, False, True, True, "ending", False]
    assert is_free(mutex)


@in_loop
async def test_ending_cancels_an_asyncio_block(locks):
    async def work():
        async with pool.work_under(owner_id="a") as guard:
            started.set_result(guard.member)
            await asyncio.Future()

    pool, started = locks.aio.pool("m", ["x"]), asyncio.Future()
    await pool.reserve(600, owner_id="a")
    assert await pool.extend_reservation(owner_id="a", duration=7200) == 7200
    task = asyncio.create_task(work())
    assert await started == "x"
    assert await pool.end_reservation(owner_id="a")
    with pytest.raises(lh.Lost):
        await task
    assert is_free(locks.mutex("m/x"))


def test_only_work_under_the_same_reservation_reenters_or_deadlocks(locks):
    mutex, reentrant, slots = locks.mutex("m"), locks.mutex("m", reentrant=True), locks.semaphore("s", 2)
    with reentrant.lock() as guard, pytest.raises(lh.Lost), reentrant.work_under(guard.token):
        pass
    token = mutex.reserve(600, owner_id="a")
    with mutex.work_under(token):
        for nested in mutex.work_under(owner_id="a"), mutex.lock():
            with pytest.raises(RuntimeError, match="deadlock"), nested:
                pass
        for nested in reentrant.work_under(owner_id="a"), reentrant.lock():
            with nested as guard:
                assert guard.token == token
        with pytest.raises(lh.Lost), reentrant.work_under(owner_id="b"):
            pass
        assert states(mutex) == ["in-use"]
    tokens = [slots.reserve(600), slots.reserve(600)]
    with slots.work_under(tokens[0]) as one, slots.work_under(tokens[1]) as two:
        assert [one.token, two.token] == tokens


def test_the_guard_enters_a_fence_unless_it_has_permits(locks, tmp_path):
    mutex, slots = locks.mutex("m"), locks.semaphore("s", 1)
    token = mutex.reserve(600)
    with mutex.work_under(token) as guard:
        assert guard.sequencer == mutex.sequencer(token)
        lh.fence.file(guard, tmp_path / "out").write(b"reserved")
    with slots.work_under(slots.reserve(600)) as guard:
        assert guard.mode == "permit"
