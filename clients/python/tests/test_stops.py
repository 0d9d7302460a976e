"""A job that a signal or a cancellation has reached has not succeeded, unless a return means finished."""

import asyncio
import pickle
from contextlib import suppress

import pytest
from support import in_loop, run

import leasehold_locks as lh

pytestmark = pytest.mark.versions


def test_signals(url: str) -> None:
    code = """
        import contextlib, logging
        from concurrent.futures import ThreadPoolExecutor
        logging.disable()
        def job(work, *arguments, **options):
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                locks.exclusive("j", record=True, **options)(work)(*arguments)
            print(locks.history("j")[-1].end)
        def with_own_handler(handler):
            signal.signal(signal.SIGQUIT, handler)
            signal.raise_signal(signal.SIGQUIT)
        seen = []
        signal.signal(signal.SIGTERM, polite := lambda number, _: seen.append(number))
        ThreadPoolExecutor().submit(job, signal.raise_signal, signal.SIGTERM).result()
        job(signal.raise_signal, signal.SIGINT)
        job(with_own_handler, polite)
        job(with_own_handler, lambda *_: sys.exit(0), finishes_on_stop=True)
        job(lambda: sys.exit(with_own_handler(lambda *_: None)), finishes_on_stop=True)

        job(signal.raise_signal, signal.SIGTERM, finishes_on_stop=True)
        job(with_own_handler, signal.SIG_IGN)
        job(sys.exit, 0)
        assert len(seen) == 3 and signal.getsignal(signal.SIGTERM) is polite
    """
    assert run(url, code).split() == ["stopped"] * 5 + ["succeeded"] * 3


def test_a_job_that_begins_after_a_stop_is_reported(url: str) -> None:
    code = """
        sys.stderr = sys.stdout
        signal.signal(signal.SIGTERM, lambda *_: None)
        locks.exclusive("before", record=True)(abs)(0)
        signal.raise_signal(signal.SIGTERM)
        locks.exclusive("declared", record=True, finishes_on_stop=True)(abs)(0)
        locks.exclusive("after", record=True)(abs)(0)
    """
    [line] = run(url, code).splitlines()
    assert "('after') began after this process was asked to stop" in line


@pytest.mark.parametrize(("is_cancelled", "end"), [(True, "stopped"), (False, "succeeded")])
@in_loop
async def test_a_cancellation_counts_and_a_timeout_inside_does_not(
    locks: lh.Client, is_cancelled: bool, end: str
) -> None:
    @locks.exclusive("j", once_for="k")
    async def job() -> str:
        if is_cancelled:
            asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError, TimeoutError):
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        return "returned"

    assert await asyncio.create_task(job()) == "returned"
    assert [each.end for each in locks.history("j")] == [end]


@pytest.mark.parametrize(
    ("variable", "of_client", "of_job", "end", "warns"),
    [
        ("", None, None, "stopped", True),
        ("0", None, None, "stopped", False),
        ("1", None, None, "succeeded", False),
        ("true", False, None, "stopped", False),
        ("false", True, None, "succeeded", False),
        ("1", True, False, "stopped", False),
        ("", False, True, "succeeded", False),
    ],
)
def test_the_job_decides_and_then_the_client_and_the_environment(
    variable: str,
    of_client: bool | None,
    of_job: bool | None,
    end: str,
    warns: bool,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setenv("LEASEHOLD_FINISHES_ON_STOP", variable)
    locks = pickle.loads(pickle.dumps(lh.connect("memory:", finishes_on_stop=of_client)))

    @locks.aio.exclusive("pay", once_for="event-1", finishes_on_stop=of_job)
    async def pay() -> None:
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)

    for _ in range(2):
        asyncio.run(pay())
    assert {each.end for each in locks.history("pay")} == {end}
    for words in "`pay` for `event-1` returned", "LEASEHOLD_FINISHES_ON_STOP=1", "raise an exception":
        assert caplog.text.count(words) == 2 * warns


def test_a_bad_declaration_is_refused(locks: lh.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEASEHOLD_FINISHES_ON_STOP", "yes")
    with pytest.raises(ValueError, match="'yes'; use 1, true, 0 or false"):
        locks.exclusive("j", record=True)(pytest.fail)()
    assert locks.exclusive("plain")(abs)(-1) == 1
    with pytest.raises(TypeError, match="finishes_on_stop"):
        lh.aio.connect("memory:", finishes_on_stop="1")


def test_djangos_setting_needs_no_hook_and_a_handlers_exit_is_no_return(url: str) -> None:
    code = """
        import _signal, contextlib, functools, logging
        from django.conf import settings
        logging.disable()
        locks, original = lh.django.connect(), _signal.signal
        job = locks.exclusive("j", record=True)(lambda work, argument: work(argument))
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(DATABASES={"default": database}, LEASEHOLD_FINISHES_ON_STOP=True)
        def leave(number, frame):
            del number, frame
            sys.exit(0)
        for handler in leave, functools.partial(lambda *_: sys.exit(0)), lambda *_: None:
            signal.signal(signal.SIGTERM, handler)
            with contextlib.suppress(SystemExit):
                job(signal.raise_signal, signal.SIGTERM)
        with contextlib.suppress(SystemExit):
            job(sys.exit, 0)
        assert _signal.signal is original and lh._native.stop_count() == 0
        print(*(each.end for each in locks.history("j")))
    """
    assert run(url, code).split() == ["stopped"] * 2 + ["succeeded"] * 2


@pytest.mark.parametrize(
    ("set_up", "end"),
    [
        ("dump()", "succeeded"),
        ("handle(); dump()", "succeeded"),
        ("handle(); dump(True)", "stopped"),
        ("handle()", "stopped"),
    ],
)
def test_a_dump_of_the_stacks_is_no_stop(url: str, set_up: str, end: str) -> None:
    code = f"""
        import faulthandler, logging
        logging.disable()
        def dump(chain=False):
            faulthandler.register(signal.SIGQUIT, open(os.devnull, "w"), all_threads=False, chain=chain)
        def handle():
            signal.signal(signal.SIGQUIT, lambda *_: None)
            signal.siginterrupt(signal.SIGQUIT, False)
        {set_up}
        locks.exclusive("j", record=True)(signal.raise_signal)(signal.SIGQUIT)
        print(locks.history("j")[0].end)
    """
    assert run(url, code) == end


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("in_body", [False, True])
@in_loop
async def test_a_task_group_that_fails_is_no_stop(
    locks: lh.Client, in_body: bool, is_cancelled: bool
) -> None:
    async def fail() -> None:
        raise KeyError

    @locks.exclusive("outer", once_for="k")
    @locks.exclusive("inner", once_for="k")
    async def job() -> None:
        with pytest.raises(ExceptionGroup):  # noqa: PT012
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
                if in_body:
                    await asyncio.Event().wait()
        if is_cancelled:
            asyncio.current_task().cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)

    await (task := asyncio.create_task(job()))
    assert [locks.history(name)[0].succeeded for name in ("outer", "inner")] == [not is_cancelled] * 2
    assert task.cancel.__self__ is task
