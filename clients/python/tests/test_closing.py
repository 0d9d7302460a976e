"""`close` leaves a lock to the work that is still using it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session
from support import claims, eventually, in_loop, is_free

import leasehold_locks as lh


def test_a_block_keeps_its_lock_and_all_else_ends(locks: lh.Client, other: lh.Client) -> None:
    guard = locks.mutex("guard").acquire()
    with ThreadPoolExecutor() as pool, locks.mutex("m", ttl=2).lock() as used:
        waiters = [pool.submit(locks.mutex("m").acquire), pool.submit(locks.election("e").next_leader)]
        eventually(lambda: len(claims(other)) == 3)
        pool.submit(locks.close).result()
        assert all(isinstance(waiter.exception(), lh.Closed) for waiter in waiters)
        locks.close()
        assert (guard.valid, is_free(other.mutex("guard"))) == (False, True)
        assert (other.mutex("m").acquire(3), used.valid) == (None, True)
        with pytest.raises(lh.Closed):
            locks.mutex("n").acquire()
    eventually(lambda: other.inspect() == [])


def test_a_job_that_is_running_records_its_success(locks: lh.Client, other: lh.Client) -> None:
    locks.exclusive("job", once_for="key")(lambda: locks.close())()
    assert other.exclusive("job", once_for="key")(lambda: "ran again")() is None


def test_another_running_thread_keeps_its_guard(locks: lh.Client, other: lh.Client) -> None:
    with ThreadPoolExecutor(1) as pool:
        guard = pool.submit(locks.mutex("m").acquire).result()
        locks.close()
        assert not is_free(other.mutex("m"))
        pool.submit(guard.release).result()
    assert is_free(other.mutex("m"))


@in_loop
async def test_another_running_task_keeps_its_lock(locks: lh.Client, other: lh.Client) -> None:
    is_holding, may_end = asyncio.Event(), asyncio.Event()

    async def work() -> None:
        guard = await locks.aio.mutex("guard").acquire()
        async with locks.aio.mutex("block").lock():
            is_holding.set()
            await may_end.wait()
        await guard.release()

    left = await asyncio.create_task(locks.aio.mutex("left").acquire())
    task = asyncio.create_task(work())
    await is_holding.wait()
    await locks.aio.close()
    assert ([queue.name for queue in other.inspect()], left.valid) == (["block", "guard"], False)
    may_end.set()
    await task
    assert other.inspect() == []


def test_a_leader_keeps_its_term_and_a_candidate_leaves(locks: lh.Client, other: lh.Client) -> None:
    with other.mutex("b").lock(), locks.election("a").campaign("x") as leader:
        with locks.election("b").campaign("x") as candidate:
            term = leader.elected()
            locks.close()
            assert term.is_current
            with pytest.raises(lh.Closed):
                candidate.elected()


@pytest.mark.parametrize("how", ["block", "guard", "until_commit"])
def test_a_transaction_keeps_its_lock(locks: lh.Client, other: lh.Client, how: str) -> None:
    from leasehold_locks import until_commit

    with Session(engine := sa.create_engine("sqlite://")) as session:
        session.execute(sa.text("CREATE TABLE t (n int)"))
        session.commit()
        if how == "until_commit":
            until_commit.sqlalchemy(locks.mutex("m").lock(), session)
        elif how == "guard":
            guard = locks.mutex("m").acquire()
            session.execute(sa.text("INSERT INTO t VALUES (1)"))
        else:
            with locks.mutex("m").lock():
                session.execute(sa.text("INSERT INTO t VALUES (1)"))
        locks.close()
        if how == "guard":
            guard.release()
        assert other.mutex("m").locked()
        session.commit()
        assert is_free(other.mutex("m"))
    engine.dispose()
