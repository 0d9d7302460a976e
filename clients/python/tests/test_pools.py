import asyncio
from typing import Any

import pytest

import leasehold_locks as lh


def test_each_holder_gets_another_member(locks: lh.Client, other: lh.Client) -> None:
    pool = locks.pool("gpu", range(3))
    with other.mutex("gpu/0").lock(), pool.lock() as first, pool.lock() as second:
        assert (first.member, second.member, second.name) == ("1", "2", "gpu/2")
        assert pool.acquire(timeout=0) is None
        with pytest.raises(lh.Busy, match="the pool `gpu`"), pool.lock(timeout=0):
            pass
        with pytest.raises(RuntimeError, match="deadlock"):
            locks.pool("gpu", [1, 2]).acquire()


def test_tasks_share_the_members(locks: lh.Client) -> None:
    held: set[str] = set()

    async def work() -> str:
        async with locks.aio.pool("env", ["a", "b"]).lock() as guard:
            assert guard.member not in held
            held.add(guard.member)
            await asyncio.sleep(0.01)
            held.remove(guard.member)
            return guard.member

    async def main() -> list[str]:
        return await asyncio.gather(*(work() for _ in range(10)))

    assert set(asyncio.run(main())) <= {"a", "b"}


@pytest.mark.parametrize(
    ("members", "message"),
    [([], "no members"), ([1, "1"], "twice"), (range(10**12), "1,024"), ("ab", "a list"), ([None], "a str")],
)
def test_bad_members_are_refused(locks: lh.Client, members: Any, message: str) -> None:
    with pytest.raises((lh.InvalidInput, TypeError), match=message):
        locks.pool("gpu", members)
