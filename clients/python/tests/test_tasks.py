"""What task queues need: no dropped task, the same name in each worker, and green threads."""

from functools import partial
from typing import Any
from unittest.mock import Mock
from uuid import UUID

import pytest
from support import eventually, read_line, run, script

import leasehold_locks as lh

pytestmark = pytest.mark.versions


@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("occurrence", [{"once_for": "k"}, {"once_per": 86400}])
def test_an_unfinished_run_is_reported_for_a_key_or_on_request(
    locks: lh.Client, url: str, at_most_once: bool, occurrence: dict[str, Any]
) -> None:
    options = occurrence | {"at_most_once": at_most_once}
    job = partial(locks.exclusive, "j", timeout=0, **options)
    by_default, insist = job()(lambda: "ran"), job(on_busy="raise")(lambda: "ran")
    code = f'locks.exclusive("j", ttl=3, **{options})(lambda: input("started\\n"))()'
    with script(url, code) as process:
        read_line(process)
        assert job(on_busy="skip")(pytest.fail)() is None
        with pytest.raises(lh.Busy, match="has not finished"):
            insist()
        if "once_for" in occurrence:
            with pytest.raises(lh.Busy, match="has not finished"):
                by_default()
        else:
            assert by_default() is None
    eventually(lambda: not locks.mutex("j").locked())
    if at_most_once:
        with pytest.raises(lh.Refused, match="no second start"):
            insist()
    else:
        assert [insist(), by_default()] == ["ran", None]


@pytest.mark.parametrize("options", [{}, {"on_busy": "raise"}, {"on_busy": "skip"}])
def test_a_failed_only_run_of_a_key_is_a_refusal(locks: lh.Client, options: dict[str, Any]) -> None:
    divide = locks.exclusive("j", once_for="{n}", at_most_once=True, timeout=0, **options)(lambda n: 1 / n)
    with pytest.raises(ZeroDivisionError):
        divide(0)
    assert [divide(1), divide(1)] == [1, None]
    with locks.mutex("j").lock(), pytest.raises(lh.Refused, match="no second start"):
        divide(0)


class Array:
    def __init__(self, ndim: int) -> None:
        self.size = ndim

    @property
    def ndim(self) -> int:
        return self.size

    def __repr__(self) -> str:
        return "[0 ... 9]" if self.ndim else "7"


def test_a_key_needs_a_value_that_identifies_the_work(locks: lh.Client) -> None:
    def call(template: str, a: object, b: object = None) -> object:
        return locks.exclusive("j", once_for=template)(lambda a, b: "ran")(a, b)

    for template, a in ("{a}", None), ("v/{a!r}/{b}", None), ("{a[id]}", {"id": None}), ("{a}", (None, None)):
        with pytest.raises(TypeError, match="is None"):
            call(template, a)
    for template, a in ("{a}", Array(1)), ("{a!s}/{b}", Array(2)), ("{a}", (1, {"rows": [Array(1)]})):
        with pytest.raises(TypeError, match="may be abbreviated"):
            call(template, a)
    for a in "None", "[0 ... 9]", Array(0), 0, False, (), (None, 1), [1, 2]:
        assert call("{a}", a) == "ran"
    assert call("{a}/{b}", 1) == call("constant", None) == call("{a.ndim}", Array(1)) == "ran"
    assert call("{a}/{b}", []) == call("{a}/{b}", {}) == "ran"


def test_a_holders_text_forms_no_command_of_a_ci_system(locks: lh.Client, url: str) -> None:
    with lh.connect(url, owner="a\n::error::b") as other, other.mutex("m", payload="##vso[c]").lock():
        with pytest.raises(lh.Busy) as busy, locks.mutex("m").lock(timeout=1):
            pass
        assert "##vso\\[c]" in str(busy.value)
        assert "\n::" not in str(busy.value)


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
