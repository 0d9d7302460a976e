"""Real gunicorn, Celery and multiprocessing, which fork a process that has a client and holds a lock."""

import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import redis
from programs import APPS, examples, python, running
from prometheus_client.multiprocess import MultiProcessCollector
from support import eventually, is_free

import leasehold_locks as lh

pytestmark = pytest.mark.long
Server = Callable[[str], str]


@pytest.fixture(params=["sqlite", "redis", "postgres", "postgres+advisory"])
def url(request: pytest.FixtureRequest, server: Server, tmp_path: Path) -> str:
    return f"sqlite:{tmp_path}/locks.db" if request.param == "sqlite" else server(request.param)


@pytest.fixture
def counter(tmp_path: Path) -> Path:
    (tmp_path / "counter").write_text("0")
    return tmp_path / "counter"


def claims(locks: lh.Client, name: str) -> int:
    return sum(len(queue.claims) for queue in locks.inspect(name) if queue.name == name)


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_multiprocessing(method: str, url: str, name: str, counter: Path) -> None:
    python(APPS / "pool.py", method, url, name, counter)
    assert counter.read_text() == "100"


def test_gunicorn_with_preload(url: str, name: str, counter: Path, tmp_path: Path) -> None:
    def request(_: int) -> Any:
        connection = HTTPConnection(*listener.getsockname())
        try:
            connection.request("GET", "/")
            return json.load(connection.getresponse())
        finally:
            connection.close()

    listener = socket.create_server(("127.0.0.1", 0))
    # Workers that are replaced run the master's exit handlers.
    options = (
        "--preload",
        "--workers=3",
        "--max-requests=10",
        f"--bind=fd://{listener.fileno()}",
        f"--pythonpath={APPS}",
    )
    env = os.environ | {"ENGINE": url, "NAME": name, "COUNTER": str(counter), "HOME": str(tmp_path)}
    [configuration] = examples("Metrics")
    (tmp_path / "gunicorn.conf.py").write_text(configuration)
    (metrics := tmp_path / "metrics").mkdir()
    env["PROMETHEUS_MULTIPROC_DIR"] = str(metrics)
    command = sys.executable, "-m", "gunicorn", *options, "web"
    with (
        listener,
        lh.connect(url) as locks,
        running(*command, env=env, cwd=tmp_path, pass_fds=[listener.fileno()]) as master,
    ):
        with ThreadPoolExecutor(6) as pool:
            counts, tokens, pids, inherited = zip(*sorted(pool.map(request, range(60))), strict=True)
        assert counts == tuple(range(1, 61))
        assert list(tokens) == sorted(set(tokens))
        assert len(set(pids)) > 3
        assert not any(inherited)
        assert not is_free(locks.mutex(f"{name}/master"))
        master.terminate()
        assert master.wait() == 0
        eventually(lambda: is_free(locks.mutex(f"{name}/master")))
    samples = [
        sample for family in MultiProcessCollector(None, str(metrics)).collect() for sample in family.samples
    ]
    assert (
        sum(sample.value for sample in samples if sample.name == "leasehold_hold_duration_seconds_count")
        == 61
    )


@pytest.fixture(scope="module")
def worker(server: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """An application that sends tasks to a prefork worker, which runs the manual's example."""
    from celery import Celery

    url, directory = server("redis"), tmp_path_factory.mktemp("celery")
    example = "".join(examples(page="celery"))
    (directory / "manual.py").write_text(
        example.replace("delay=10", "delay=0.5").replace("timeout=0", "timeout=0, ttl=4")
    )
    env = os.environ | {
        "REDIS_URL": url,
        "LEASEHOLD_ENGINE": url,
        "PYTHONPATH": os.pathsep.join([str(APPS), os.environ["PYTHONPATH"]]),
    }
    options = [
        "--pool=prefork",
        "--concurrency=3",
        "--max-tasks-per-child=2",
        "--without-mingle",
        "--without-gossip",
    ]
    with running(
        sys.executable, "-m", "celery", "-A", "tasks", "worker", *options, env=env, cwd=directory, stdout=None
    ):
        with Celery(broker=url, backend=url) as app:
            yield app


def test_a_celery_task_runs_once_for_each_day(worker: Any, server: Server) -> None:
    with redis.Redis.from_url(server("redis")) as client:
        first = worker.send_task("manual.report", ["monday"])
        eventually(lambda: client.exists("started/monday"))
        second = worker.send_task("manual.report", kwargs={"day": "monday"})
        eventually(lambda: second.state == "RETRY")
        client.rpush("finish/tuesday", 1)
        third = worker.send_task("manual.report", ["tuesday"])
        client.rpush("finish/monday", 1, 1)
        assert (first.get(), second.get(), third.get()) == ("report of monday", None, "report of tuesday")
        assert client.llen("started/monday") == 1
    with lh.connect(server("redis")) as locks:
        assert {"monday", "tuesday"} <= {run.key for run in locks.history("report")}


def test_a_celery_task_whose_process_is_killed_runs_again(worker: Any, server: Server, name: str) -> None:
    with redis.Redis.from_url(server("redis")) as client:
        task = worker.send_task("manual.report", [name])
        eventually(lambda: client.exists(f"started/{name}"))
        os.kill(int(client.lpop(f"started/{name}")), signal.SIGKILL)
        eventually(lambda: task.ready() or client.exists(f"started/{name}"))
        client.rpush(f"finish/{name}", 1)
        assert task.get() == f"report of {name}"


def test_a_celery_task_is_queued_once_also_across_a_redelivery(
    worker: Any, server: Server, name: str
) -> None:
    def request() -> str | None:
        return worker.send_task("tasks.request", [name]).get()

    with redis.Redis.from_url(server("redis")) as client:
        first = request()
        assert [request() for _ in range(4)] == [None] * 4
        eventually(lambda: client.exists(f"started/{name}"))
        os.kill(int(client.lpop(f"started/{name}")), signal.SIGKILL)
        assert request() is None
        client.rpush(f"finish/{name}", 1, 1)
        assert worker.AsyncResult(first).get() == f"report of {name}"
        assert client.llen(f"started/{name}") == 1
        assert worker.AsyncResult(request()).get() == f"report of {name}"


def test_celerys_soft_time_limit_ends_a_hold_and_a_wait(worker: Any, server: Server, name: str) -> None:
    from celery.exceptions import SoftTimeLimitExceeded

    with lh.connect(server("redis")) as locks:
        with pytest.raises(SoftTimeLimitExceeded):
            worker.send_task("manual.report", [name], soft_time_limit=2).get()
        assert claims(locks, "report") == 0
        with locks.mutex(name).lock():
            waiting = worker.send_task("tasks.wait_for", [name], soft_time_limit=2)
            eventually(lambda: waiting.ready() or claims(locks, name) == 2)
            with pytest.raises(SoftTimeLimitExceeded):
                waiting.get()
            eventually(lambda: claims(locks, name) == 1)
        assert worker.send_task("tasks.wait_for", [name]).get() is False, (
            "the parent's guard is valid in a child"
        )
        assert claims(locks, "celery/parent") == 1
