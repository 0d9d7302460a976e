"""The aids for users' tests."""

import asyncio
from pathlib import Path

import pytest
from support import in_child, in_loop

import leasehold_locks as lh
from leasehold_locks.testing import IsolatedLocks

LOCKS = lh.connect(lambda: pytest.fail("the real engine was used"), require="correctness")
HOUR = 3600


@LOCKS.exclusive("report", once_for="{day}", timeout=HOUR)
def report(day: str) -> str:
    return day


def test_each_test_has_its_own_locks_and_jobs(caplog: pytest.LogCaptureFixture) -> None:
    guards = []
    for _ in range(2):
        with lh.testing.isolated() as locks:
            assert [report("monday"), report("monday")] == ["monday", None]
            assert len(locks.history("report")) == 1
            guards.append(LOCKS.mutex("forgotten").acquire(0))
        assert not guards[-1].valid
    assert "loses its job records" not in caplog.text
    with pytest.raises(lh.Closed, match="has ended"):
        locks.busy("a")


def test_real_locks_outlast_a_test(locks: lh.Client) -> None:
    with locks.mutex("m").lock():
        with lh.testing.isolated():
            assert not locks.mutex("m").locked()
        assert locks.mutex("m").locked()


@pytest.mark.usefixtures("isolated_locks")
def test_a_forked_child_stays_away_from_the_real_engine(locks: lh.Client, tmp_path: Path) -> None:
    in_child(lambda: locks.mutex("m").acquire().release())
    assert not list(tmp_path.iterdir())


def test_every_kind_of_lock_can_be_busy(isolated_locks: IsolatedLocks) -> None:
    for name, lock in [
        ("m", LOCKS.mutex("m").lock),
        ("r", LOCKS.rwlock("r").read),
        ("s", LOCKS.semaphore("s", 3).lock),
        ("b", LOCKS.all(["a", "b"]).lock),
        ("p/1", LOCKS.pool("p", [1]).lock),
        ("p", LOCKS.pool("p", [1, 2]).lock),
    ]:
        with isolated_locks.busy(name), pytest.raises(lh.Busy), lock(HOUR):
            pytest.fail("entered")
        with lock(0):
            pass
    with isolated_locks.busy("p/1"), LOCKS.pool("p", [1, 2]).lock() as guard:
        assert (guard.member, LOCKS.mutex("p/1").locked()) == ("2", True)
    with isolated_locks.busy("report"), pytest.raises(lh.Busy):
        report("monday")


def test_a_lock_is_lost_under_code_that_acquires_it_later(isolated_locks: IsolatedLocks) -> None:
    with isolated_locks.lost("report"), pytest.raises(lh.Lost):
        report("monday")
    assert [run.end for run in LOCKS.history("report")] == ["lock lost"]
    assert report("monday") == "monday"


@in_loop
async def test_a_loss_cancels_the_body(isolated_locks: IsolatedLocks) -> None:
    async def work() -> None:
        async with LOCKS.aio.mutex("m", ttl=HOUR).lock():
            isolated_locks.lost("m")
            await asyncio.Event().wait()

    with pytest.raises(lh.Lost):
        await work()


def test_a_leader_is_deposed(isolated_locks: IsolatedLocks) -> None:
    with LOCKS.election("e").campaign("here") as campaign:
        term = campaign.elected()
        with isolated_locks.busy("e"):
            assert not term.is_current
        assert campaign.elected().token > term.token


def test_the_whole_engine_is_unreachable(isolated_locks: IsolatedLocks) -> None:
    guard = LOCKS.mutex("m").acquire()
    isolated_locks.unreachable()
    for call in guard.release, LOCKS.mutex("n").acquire, LOCKS.inspect, lambda: report("monday"):
        with pytest.raises(lh.Unavailable, match="unreachable"):
            call()
