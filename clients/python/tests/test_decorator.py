import asyncio
import functools
import inspect
import logging
import pickle
import re
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest
import support
from support import eventually, in_loop, is_free

import leasehold_locks as lh

pytestmark = pytest.mark.versions
DAY = timedelta(days=1)


@pytest.fixture
def jobs() -> Iterator[lh.Client]:
    with lh.connect("memory:", owner="me") as client:
        yield client


def test_the_name_is_filled_in_from_the_arguments(locks: lh.Client) -> None:
    @locks.exclusive("{{r}}/{day:%Y}/{order.id}/{kind}/{extra}")
    def report(day: date, order: Any, kind: str = "pdf", **_: int) -> str:
        """Its docstring."""
        assert not is_free(locks.mutex(lh.current_guard().name))
        return lh.current_guard().name

    assert report(date(2030, 1, 2), order=SimpleNamespace(id=7), extra=1) == "{r}/2030/7/pdf/1"
    assert (report.__doc__, next(iter(inspect.signature(report).parameters))) == ("Its docstring.", "day")
    assert locks.inspect() == []
    with pytest.raises(RuntimeError, match="no guard here"):
        lh.current_guard()
    with pytest.raises(TypeError, match="needs the keyword argument 'extra'"):
        report(date(2030, 1, 2), None)
    with pytest.raises(TypeError, match="differs between processes"):
        report(date(2030, 1, 2), SimpleNamespace(id=object()), extra=1)


def test_a_busy_lock_raises_or_skips(locks: lh.Client, other: lh.Client) -> None:
    raising, skipping = (
        locks.exclusive("m", timeout=0)(lambda: 1),
        locks.exclusive("m", on_busy="skip")(lambda: 1),
    )
    with other.mutex("m").lock():
        assert skipping() is None
        with pytest.raises(lh.Busy):
            raising()
    assert (raising(), skipping()) == (1, 1)


def test_skipping_does_not_swallow_the_functions_own_busy(locks: lh.Client) -> None:
    @locks.exclusive("m", on_busy="skip")
    def work() -> None:
        with locks.mutex("m").lock(0):
            pass

    with pytest.raises(lh.Busy):
        work()


@in_loop
async def test_a_coroutine_function_holds_the_lock_while_it_runs(locks: lh.Client) -> None:
    started, finish = asyncio.Event(), asyncio.Event()

    @locks.exclusive("m/{number}", on_busy="skip")
    async def work(number: int) -> str:
        started.set()
        await finish.wait()
        return lh.current_guard().name

    first = asyncio.create_task(work(1))
    await started.wait()
    assert await work(1) is None
    finish.set()
    assert (await first, await work(2)) == ("m/1", "m/2")


def generator() -> Iterator[int]:
    yield 1


async def async_generator() -> AsyncIterator[int]:
    yield 1


@pytest.mark.parametrize(
    ("use", "error", "words"),
    [
        (lambda exclusive: exclusive(print), TypeError, "needs a name"),
        (lambda exclusive: exclusive("m")(generator), TypeError, "generator"),
        (lambda exclusive: exclusive("m")(async_generator), TypeError, "generator"),
        (lambda exclusive: exclusive("m")(functools.cache(generator))(), TypeError, "returned a generator"),
        (lambda exclusive: exclusive("m")(lambda: asyncio.sleep(0))(), TypeError, "returned a coroutine"),
        (lambda exclusive: exclusive("m")(contextmanager(generator))(), TypeError, "a context manager"),
        (lambda exclusive: exclusive("m", polling=True), ValueError, "add schedule"),
        (lambda exclusive: exclusive("m", finishes_on_stop=True), ValueError, "is for a job"),
        (lambda exclusive: exclusive("m")(classmethod(print)), TypeError, "below @classmethod"),
        (lambda exclusive: exclusive("{dya}")(lambda day: 1), ValueError, r"its parameters \(\{day\}\)"),
        (lambda exclusive: exclusive("{}")(lambda **_: 1), ValueError, "no parameter"),
        (lambda exclusive: exclusive("{day")(lambda day: 1), ValueError, "no valid template"),
        (lambda exclusive: exclusive("{day}")(lambda day: 1)("\n"), ValueError, "control character"),
        (lambda exclusive: exclusive("m", on_busy="wait"), ValueError, "'raise' or 'skip'"),
        (lambda exclusive: exclusive("m", once_per=0.5), ValueError, "1 s to 31 days"),
        (lambda exclusive: exclusive("m", once_per=DAY, once_for="k"), ValueError, "use one of them"),
        (lambda exclusive: exclusive("m", once_for="{k}")(lambda k: 1)("k" * 101), ValueError, "100 bytes"),
        (lambda exclusive: exclusive("m", at_most_once=True), ValueError, "add once_per or once_for"),
    ],
)
def test_misuse(jobs: lh.Client, use: Callable[[Any], object], error: type[Exception], words: str) -> None:
    with pytest.raises(error, match=words):
        use(jobs.exclusive)


def test_a_job_runs_once_per_period(jobs: lh.Client, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    job = jobs.exclusive("job", once_per=DAY)(lambda: lh.current_guard().token)
    before = datetime.now(UTC) - timedelta(seconds=1)
    token = job()
    assert job() is None
    [run] = jobs.history("job")
    assert (run.owner, run.token, run.end, run.succeeded, run.key) == ("me", token, "succeeded", True, None)
    assert before <= run.started <= datetime.now(UTC)
    eventually(lambda: "skipped the job `job`: me has started" in caplog.text)
    assert (jobs.forget("job"), jobs.forget("job"), jobs.history("job")) == (True, False, [])
    assert job() > token


@in_loop
async def test_concurrent_calls_run_each_key_once(jobs: lh.Client) -> None:
    @jobs.aio.exclusive("migrate", once_for="v{version}")
    async def migrate(version: int) -> int:
        await asyncio.sleep(0)
        return version

    results = await asyncio.gather(*map(migrate, [1, 2] * 5))
    assert sorted(filter(None, results)) == [1, 2]
    assert {run.key for run in await jobs.aio.history("migrate")} == {"v1", "v2"}


@pytest.mark.parametrize(("at_most_once", "ends"), [(False, ["failed", "succeeded"]), (True, ["failed"])])
def test_a_failed_run_is_retried_unless_at_most_once(
    jobs: lh.Client, at_most_once: bool, ends: list[str]
) -> None:
    job = jobs.exclusive("job", once_per=DAY, at_most_once=at_most_once)(lambda divisor: 1 / divisor)
    with pytest.raises(ZeroDivisionError):
        job(0)
    assert (job(1), job(1)) == (None if at_most_once else 1, None)
    assert [run.end for run in jobs.history("job")] == ends


def test_a_record_has_every_end(jobs: lh.Client) -> None:
    @jobs.exclusive("job", record=True, at_most=1)
    def job(work: Callable[[], object]) -> None:
        work()

    for code in (0, 3):
        with pytest.raises(SystemExit):
            job(functools.partial(sys.exit, code))
    with pytest.raises(lh.Lost):
        job(lambda: eventually(lambda: not lh.current_guard().valid))
    assert [run.end for run in jobs.history("job")] == ["succeeded", "failed", "lock lost"]


def test_a_job_that_cannot_get_its_lock_is_busy_even_if_its_key_is_running(jobs: lh.Client) -> None:
    @jobs.exclusive("job", once_for="{key}", timeout=0)
    def job(key: str) -> str:
        for other in "ab":
            with pytest.raises(lh.Busy):
                job(other)
        return key

    assert job("a") == "a"


def test_a_schedule_gives_its_time_and_attempts_limit_the_starts(jobs: lh.Client) -> None:
    def report(fails: bool) -> str:
        if fails:
            raise OSError("no paper")
        return f"{lh.current_guard().scheduled:%m-%d %H:%M %Z}"

    limited, raised = (
        jobs.exclusive("report", schedule="0 12 29 2 *", timezone="Asia/Tokyo", attempts=limit)(report)
        for limit in (1, 2)
    )
    with pytest.raises(OSError, match="no paper"):
        limited(True)
    with pytest.raises(lh.Refused, match="1 of 1 attempts"):
        limited(False)
    assert [raised(False), limited(False)] == ["02-29 03:00 UTC", None]
    assert {f"{run.scheduled:%m-%d %H}" for run in jobs.history("report")} == {"02-29 03"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"schedule": "daily"}, "5 or 6 fields"),
        ({"schedule": "@daily", "timezone": "Berlin"}, "IANA"),
        ({"schedule": "@daily", "once_per": 60}, "use one of them"),
        ({"timezone": "UTC"}, "add schedule"),
        ({"attempts": 2}, "what an occurrence is"),
        ({"once_for": "a", "attempts": 0}, "1 to 1000"),
    ],
)
def test_bad_schedules_are_refused_at_the_definition(
    jobs: lh.Client, options: dict[str, Any], message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        jobs.exclusive("report", **options)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are deferred from Python 3.14 on")
def test_annotations_need_not_resolve(jobs: lh.Client) -> None:
    class Account:
        @jobs.exclusive("account/{amount}")
        def charge(self, amount: Missing) -> Account:  # noqa: F821
            return self

    assert isinstance(Account().charge(1), Account)


def test_cloudpickle_copies_a_scripts_function(url: str) -> None:
    code = """
        import cloudpickle
        @locks.exclusive("job/{n}", once_for="{n}")
        def job(n: int):
            return lh.current_guard().name
        print(cloudpickle.dumps(job).hex())
    """
    job = pickle.loads(bytes.fromhex(support.run(url, code)))
    assert [job(1), job(1)] == ["job/1", None]


def test_a_skip_is_quiet_only_for_the_same_work(jobs: lh.Client, caplog: pytest.LogCaptureFixture) -> None:
    @jobs.exclusive("{name}", on_busy="skip", at_least=600)
    def work(name: str, inside: Callable[[], object] = pytest.fail) -> None:
        inside()

    with ThreadPoolExecutor() as pool, jobs.mutex("other").lock():
        work("same", lambda: pool.submit(work, "same").result())
        pool.submit(work, "other").result()
    work("nested", lambda: work("nested"))
    with pytest.raises(ZeroDivisionError):
        work("failed", lambda: 1 / 0)
    work("failed")
    for name, cause in ("other", "another purpose"), ("nested", "inside the"), ("failed", "minimum hold"):
        pattern = re.compile(f"`{name}` is busy.*{cause}")
        eventually(lambda pattern=pattern: pattern.search(caplog.text))
    assert "`same`" not in caplog.text


@pytest.mark.parametrize("record", [False, True])
def test_an_exception_passes_unchanged(locks: lh.Client, record: bool) -> None:
    @dataclass(frozen=True)
    class Declined(Exception):
        pass

    def fail(cls: type[Exception]) -> None:
        raise cls

    async def fail_async() -> None:
        raise Declined

    exclusive = locks.exclusive("m", record=record)
    for cls in Declined, StopIteration:
        with pytest.raises(cls):
            exclusive(fail)(cls)
    with pytest.raises(Declined):
        asyncio.run(exclusive(fail_async)())
