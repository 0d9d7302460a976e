"""Who owns a lock: pools, re-entry, and waits for oneself."""

import asyncio
import types
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from contextvars import Context, copy_context
from multiprocessing.pool import ThreadPool
from typing import Any

import anyio.to_thread
import httpx
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from fastapi import Depends, FastAPI
from greenlet import greenlet
from support import claims, eventually, in_loop, is_free, read_line, script

import leasehold_locks as lh

pytestmark = pytest.mark.versions


@pytest.fixture(params=["to_thread", "executor", "anyio", "asgiref", "multiprocessing"])
def in_pool(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Runs a function in a pool that reuses its thread."""
    with ThreadPoolExecutor(1) as executor, ThreadPool(1) as pool:
        yield {
            "to_thread": asyncio.to_thread,
            "executor": lambda work: asyncio.wrap_future(executor.submit(work)),
            "anyio": anyio.to_thread.run_sync,
            "asgiref": lambda work: sync_to_async(work)(),
            "multiprocessing": lambda work: asyncio.to_thread(pool.apply, work),
        }[request.param]


@pytest.mark.parametrize("reentrant", [False, True])
@in_loop
async def test_each_call_in_a_pool_is_another_owner(locks: lh.Client, in_pool: Any, reentrant: bool) -> None:
    mutex = locks.mutex("m", reentrant=reentrant)
    first = await in_pool(mutex.acquire)
    waiter = asyncio.ensure_future(in_pool(mutex.acquire))
    await asyncio.sleep(0)
    await asyncio.to_thread(eventually, lambda: waiter.done() or len(claims(locks)) == 2)
    first.release()
    second = await waiter
    second.release()
    assert second.token > first.token


@in_loop
async def test_one_call_in_a_pool_is_one_owner(locks: lh.Client, in_pool: Any) -> None:
    def nest() -> None:
        with locks.mutex("m").lock(), locks.mutex("m", reentrant=True).lock(timeout=0):
            locks.mutex("m").acquire()

    with pytest.raises(RuntimeError, match=r"deadlock.*reentrant=True"):
        await in_pool(nest)


@pytest.mark.parametrize("reentrant", [False, True])
@in_loop
async def test_a_fastapi_dependency_admits_one_request_at_a_time(locks: lh.Client, reentrant: bool) -> None:
    app, counter = FastAPI(), [0]

    def locked() -> Iterator[None]:
        with locks.mutex("m", reentrant=reentrant).lock():
            yield

    @app.get("/", dependencies=[Depends(locked)])
    async def count() -> None:
        value = counter[0]
        await asyncio.sleep(0.002)
        counter[0] = value + 1

    async def user() -> None:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
            for _ in range(10):
                (await client.get("/")).raise_for_status()

    await asyncio.gather(*(user() for _ in range(8)))
    assert counter == [80]


@in_loop
async def test_a_blocking_wait_for_a_task_of_the_same_loop_is_refused(locks: lh.Client) -> None:
    async def block() -> None:
        locks.mutex("m", reentrant=True).acquire()

    async with locks.aio.mutex("m").lock():
        with pytest.raises(RuntimeError, match=r"blocks the event loop.*pass the guard on, use the async"):
            await asyncio.create_task(block())
        with pytest.raises(RuntimeError, match="already holds"):
            locks.mutex("m").acquire()


@pytest.mark.long
def test_every_other_wait_for_oneself_is_logged(url: str) -> None:
    code = """
        import asyncio, logging
        from concurrent.futures import ThreadPoolExecutor
        logging.basicConfig(stream=sys.stdout, format="%(message)s")
        def pool():
            with locks.mutex("pool").lock():
                ThreadPoolExecutor().submit(locks.mutex("pool").acquire).result()
        def task():
            async def parent():
                async with locks.aio.mutex("task").lock():
                    await asyncio.gather(locks.aio.mutex("task", reentrant=True).acquire())
            asyncio.run(parent())
        def reader():
            with locks.rwlock("reader").read():
                threading.Thread(target=locks.rwlock("reader").acquire_write, args=[60]).start()
                while len(locks.inspect("reader")[0].claims) < 2:
                    time.sleep(0.005)
                locks.rwlock("reader").acquire_read()
        def thread():
            with locks.mutex("thread").lock():
                (inner := threading.Thread(target=locks.mutex("thread").acquire)).start()
                inner.join()
        for case in pool, task, reader, thread:
            threading.Thread(target=case).start()
        input()
    """
    with script(url, code) as process:
        lines = [read_line(process) for _ in range(4)]
    assert all(line.startswith("possible deadlock") for line in lines)
    assert {line.split("`")[1] for line in lines} == {"pool", "task", "reader", "thread"}


def test_a_recursive_function_keeps_one_token(locks: lh.Client) -> None:
    @locks.exclusive("m", reentrant=True)
    def tokens(depth: int) -> list[int]:
        return [*(tokens(depth - 1) if depth else ()), lh.current_guard().token]

    first, *others = tokens(3)
    assert others == [first] * 3
    assert not locks.mutex("m").locked()


def test_reentries_are_released_in_any_order_and_each_once(locks: lh.Client, other: lh.Client) -> None:
    both = locks.all(["a", "b"]).acquire()
    inner = locks.mutex("b", reentrant=True).acquire()
    assert (inner.name, inner.token) == ("b", both[1].token)
    both.release()
    both.release()
    assert (both.valid, inner.valid, is_free(other.mutex("b"))) == (False, True, False)
    inner.release()
    assert locks.inspect() == []


def test_a_writer_may_read_but_a_reader_may_not_write(locks: lh.Client) -> None:
    rwlock = locks.rwlock("r", reentrant=True)
    with rwlock.write(), rwlock.write(), rwlock.read():
        assert len(claims(locks)) == 1
    with rwlock.read(), rwlock.read(), pytest.raises(RuntimeError, match="deadlock"):
        rwlock.acquire_write()


def test_only_some_locks_can_be_reentrant(locks: lh.Client) -> None:
    for create in (
        lambda: locks.semaphore("s", 2, reentrant=True),
        lambda: locks.pool("p", [1], reentrant=True),
        lambda: locks.exclusive("j", once_for="k", reentrant=True),
    ):
        with pytest.raises(ValueError, match="cannot be reentrant"):
            create()


def test_locked_is_true_once_nothing_is_free(locks: lh.Client) -> None:
    for lock in locks.semaphore("s", 2), locks.pool("p", [1, 2]):
        with lock.lock():
            assert not lock.locked()
            with lock.lock():
                assert lock.locked()
    with locks.rwlock("r").read():
        assert locks.rwlock("r").locked()
        assert locks.all(["a", "r"]).locked()


@pytest.mark.parametrize("scheduler", ["context", "greenlet", "generator", "coroutine"])
@pytest.mark.parametrize("in_executor", [False, True])
def test_tasks_that_share_a_thread_do_not_reenter(
    locks: lh.Client, scheduler: str, in_executor: bool
) -> None:
    mutex = locks.mutex("m", reentrant=True)

    @types.coroutine
    def steps() -> Iterator[None]:
        with mutex.lock(), mutex.lock():
            yield

    async def task() -> None:
        await steps()

    def step(work: Any) -> None:
        if scheduler == "greenlet":
            child = greenlet(work.send)
            child.gr_context = copy_context()
            child.switch(None)
        elif scheduler == "context":
            copy_context().run(work.send, None)
        else:
            work.send(None)

    def schedule() -> None:
        mutex.acquire().release()
        create = steps if scheduler == "generator" else task
        with closing(create()) as first, closing(create()) as second:
            step(first)
            with pytest.raises(RuntimeError, match="cannot re-enter"):
                step(second)

    with ThreadPoolExecutor(1) as executor:
        executor.submit(schedule).result() if in_executor else schedule()


def test_a_copied_context_is_another_owner(locks: lh.Client) -> None:
    mutex = locks.mutex("m", reentrant=True)
    with mutex.lock(), pytest.raises(RuntimeError, match="copied context"):
        copy_context().run(mutex.acquire)
    guard = Context().run(mutex.acquire)
    with pytest.raises(RuntimeError, match="copied context"):
        Context().run(mutex.acquire)
    guard.release()


def test_the_generators_of_one_flow_reenter(locks: lh.Client) -> None:
    def rows() -> Iterator[int]:
        with locks.mutex("m", reentrant=True).lock() as guard:
            yield guard.token

    def pipeline() -> Iterator[int]:
        for _ in rows():
            yield from rows()

    def flow() -> None:
        assert len(list(pipeline())) == 1
        with contextmanager(rows)() as outer, contextmanager(rows)() as inner:
            assert [inner, *rows()] == [outer, outer]

    flow()
    copy_context().run(flow)


@pytest.mark.parametrize("in_executor", [False, True])
def test_only_nested_code_reenters_through_async_to_sync(locks: lh.Client, in_executor: bool) -> None:
    mutex = locks.mutex("m", reentrant=True)

    def tokens(depth: int) -> list[int]:
        with mutex.lock(0), mutex.lock(0) as guard:
            return [guard.token, *(async_to_sync(sync_to_async(tokens))(depth - 1) if depth else ())]

    @async_to_sync
    async def holders() -> int:
        guards = await asyncio.gather(*(sync_to_async(mutex.acquire)(0) for _ in range(3)))
        return len([guard.release() for guard in guards if guard])

    def flow() -> None:
        first, *others = tokens(2)
        assert (others, holders()) == ([first] * 2, 1)
        with mutex.lock():
            assert [holders(), holders()] == [1, 1]

    with ThreadPoolExecutor(1) as executor:
        run = (lambda work: executor.submit(work).result()) if in_executor else (lambda work: work())
        run(flow)
        guard = executor.submit(mutex.acquire).result()
        assert run(holders) == 0
        guard.release()


def test_a_reentry_reports_limits_that_have_no_effect(
    locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    with locks.mutex("m").lock(), locks.mutex("m", reentrant=True, at_most=60).lock():
        eventually(lambda: "maximum hold has no effect" in caplog.text)
