"""The recipe "Queueing a task once" of docs/celery.md. Each test acts as the broker, to order the events.

test_frameworks.py runs the same recipe in a real worker.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from programs import examples

import leasehold_locks as lh

pytestmark = pytest.mark.long


class Killed(BaseException):
    """Ends a task without running its `except Exception` clauses, as a crash does."""


class App:
    """The page's code, with a list as its queue. The data is a counter, and the report is a copy of it."""

    def __init__(self, day: str) -> None:
        self.day, self.data, self.report = day, 0, 0
        self.queue: list[tuple[object, ...]] = []
        self.during_build: Callable[[], object] = lambda: None
        self.page: dict[str, Any] = {"__name__": day, "build_report": self.build_report}
        code = "".join(examples("Set-up", "Queueing a task once", page="celery"))
        exec(code.replace("from reports import build_report", ""), self.page)
        self.page["refresh"].delay = self.publish

    def publish(self, *message: object) -> object:
        # The periodic task also finds the days of other tests.
        if message[0] == self.day:
            self.queue.append(message)
        return message

    def build_report(self, _day: str) -> None:
        data, interruption, self.during_build = self.data, self.during_build, lambda: None
        interruption()
        self.report = data

    def change(self) -> object:
        self.data += 1
        return self.page["request_refresh"](self.day)

    def run_next(self) -> None:
        message = self.queue.pop(0)
        try:
            self.page["refresh"](*message)
        except (*self.page["RETRY"]["autoretry_for"], Killed):
            self.queue.append(message)

    def run_periodic_task(self) -> None:
        [entry] = self.page["app"].conf.beat_schedule.values()
        self.page["app"].tasks[entry["task"]]()

    def assert_one_task_catches_up(self) -> None:
        assert len(self.queue) == 1
        self.run_next()
        assert (self.report, self.queue) == (self.data, [])
        self.run_periodic_task()
        assert not self.queue


@pytest.fixture
def app(
    server: Callable[[str], str], name: str, monkeypatch: pytest.MonkeyPatch, isolated_locks: lh.Client
) -> Iterator[App]:
    monkeypatch.setenv("REDIS_URL", server("redis"))
    monkeypatch.setenv("LEASEHOLD_ENGINE", "memory:")
    app = App(name)
    yield app
    app.page.clear()


def fail(error: type[BaseException]) -> None:
    raise error


def test_a_change_during_the_run_is_built(app: App) -> None:
    app.change()
    app.during_build = app.change
    app.run_next()
    app.assert_one_task_catches_up()


@pytest.mark.parametrize("error", [lh.Busy, Killed])
def test_no_copy_is_queued_before_a_retry(app: App, error: type[BaseException]) -> None:
    app.change()
    app.during_build = lambda: (app.change(), fail(error))
    app.run_next()
    assert [app.change() for _ in range(3)] == [None] * 3
    app.run_periodic_task()
    app.assert_one_task_catches_up()


def test_a_task_that_fails_for_good_is_queued_again(app: App) -> None:
    app.change()
    app.during_build = lambda: fail(ZeroDivisionError)
    with pytest.raises(ZeroDivisionError):
        app.run_next()
    app.run_periodic_task()
    app.assert_one_task_catches_up()


def test_a_failed_publish_is_made_up_for(app: App) -> None:
    app.page["refresh"].delay = lambda *_: fail(ConnectionRefusedError)
    with pytest.raises(ConnectionRefusedError):
        app.change()
    app.page["refresh"].delay = app.publish
    app.run_periodic_task()
    app.assert_one_task_catches_up()


def test_a_lost_message_is_made_up_for_after_its_reservation(app: App) -> None:
    app.change()
    _, token = app.queue.pop()
    app.run_periodic_task()
    assert not app.queue
    assert app.page["locks"].mutex(f"queued/{app.day}").end_reservation(token)
    app.run_periodic_task()
    app.assert_one_task_catches_up()


def test_an_older_run_that_writes_last_is_repeated(app: App, isolated_locks: Any) -> None:
    def overtake() -> None:
        with isolated_locks.lost(f"refresh/{app.day}"):
            app.change()
        app.queue.append(message)
        with ThreadPoolExecutor(1) as other_worker:
            other_worker.submit(app.run_next).result()
        assert app.report == 2

    message = app.change()
    app.during_build = overtake
    app.run_next()
    assert app.report == 1
    app.assert_one_task_catches_up()
