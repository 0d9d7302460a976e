"""What task queues need: no dropped task, the same name in each worker, and green threads."""

from functools import partial
from unittest.mock import Mock
from uuid import UUID

import pytest
from support import eventually, read_line, run, script

import leasehold_locks as lh


@pytest.mark.parametrize("at_most_once", [False, True])
def test_only_an_explicit_raise_reports_an_unfinished_run(
    locks: lh.Client, url: str, at_most_once: bool
) -> None:
    job = partial(locks.exclusive, "j", once_for="k", timeout=0, at_most_once=at_most_once)
    insist = job(on_busy="raise")(lambda: "ran")
    code = f'locks.exclusive("j", once_for="k", ttl=3, {at_most_once=})(lambda: input("started\\n"))()'
    with script(url, code) as process:
        read_line(process)
        assert job()(pytest.fail)() is job(on_busy="skip")(pytest.fail)() is None
        with pytest.raises(lh.Busy, match="has not finished"):
            insist()
    eventually(lambda: not locks.mutex("j").locked())
    if at_most_once:
        with pytest.raises(lh.Refused, match="no second start"):
            insist()
    else:
        assert [insist(), insist()] == ["ran", None]


class Task:
    def __repr__(self) -> str:
        return f"<task {id(self):#x}>"


@pytest.mark.parametrize("template", ["{value}", "{value!r}"])
def test_a_value_with_an_address_is_refused(locks: lh.Client, template: str) -> None:
    for options in {"name": template}, {"name": "j", "once_for": template}:
        work = locks.exclusive(**options)(lambda value: True)
        for value in Task(), Mock(), [object()], work, partial(work, 1):
            with pytest.raises(TypeError, match="memory address"):
                work(value)
        assert all(map(work, ["a fault at 0x7f0012345678", UUID(int=1), ("0x7f0012345678", 1)]))


@pytest.mark.parametrize("patch", ["eventlet.monkey_patch()", ""])
def test_eventlet_is_refused_by_name(url: str, patch: str) -> None:
    code = """
        def work():
            try:
                locks.mutex("m").acquire()
            except lh.Unsupported as error:
                print(error)
        eventlet.spawn(work).wait()
    """
    before = f"import warnings; warnings.simplefilter('ignore'); import eventlet; {patch}"
    assert run(url, code, before=before).startswith("eventlet is not supported")


def test_under_gevent_only_the_main_thread_logs(url: str) -> None:
    code = """
        import gevent.event, logging
        logger, logged = logging.getLogger("leasehold_locks"), gevent.event.Event()
        logger.setLevel(logging.INFO)
        logger.addFilter(lambda _: print(threading.get_native_id() == os.getpid()) or logged.set())
        skip = locks.exclusive("m", on_busy="skip")(lambda: None)
        guard = locks.mutex("m").acquire()
        skip()
        logged.wait(60)
        skip()  # The exit handler logs this one.
    """
    assert run(url, code, before="import gevent.monkey; gevent.monkey.patch_all()") == "True\nTrue"


def test_each_call_in_gevents_thread_pool_is_another_owner(url: str) -> None:
    code = """
        from gevent import get_hub
        from gevent.threadpool import ThreadPool
        pool, mutex = ThreadPool(1), locks.mutex("m", reentrant=True)
        pool.apply(get_hub)
        guard = pool.apply(mutex.acquire)
        print(pool.apply(mutex.acquire, (0,)))
        guard.release()
    """
    assert run(url, code) == "None"
