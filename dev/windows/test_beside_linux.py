"""Windows processes under Wine beside Linux processes. It runs in the directory with the packages."""

import os
import runpy
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

WINE = os.environ["WINE"]
LEASEHOLD = Path(os.environ["LEASEHOLD_BINARY"])
HOLDERS = runpy.run_path(str(Path(__file__).parents[1] / "packaging/smoke.py"))
COMMANDS = {
    "PYTHON": ["python", "holder.py"],
    "JAVA": ["java", "-cp", "leasehold.jar", "Holder.java"],
    "NODE": ["node", "holder.mjs"],
}
BUSY = 75
# Windows' Node cannot open a Unix pipe as a stream.
HOLDERS["NODE"] = """import * as fs from "node:fs";
const console = { log: (text) => fs.writeSync(1, text + "\\n") };
""" + HOLDERS["NODE"].replace("process.stdin", "fs.createReadStream('', { fd: 0 })")


@contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[str]]:
    pipe = subprocess.PIPE
    # Windows' Python does not start with pytest's file as its standard error.
    errors = pipe if command[:2] == (WINE, "python") else None
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    text: str = process.stdout.readline()
    assert text, process.stderr and process.stderr.read()
    return text.strip()


@pytest.fixture
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    with running(LEASEHOLD.with_name("examples") / "server", request.param) as server:
        yield line(server)
        server.communicate()


def on_linux(url: str, *options: str) -> list[str | Path]:
    holds = "echo $LEASEHOLD_TOKEN; exec cat"
    return [LEASEHOLD, "run", "--engine", url, *options, "smoke", "--", "sh", "-c", holds]


def wait_for_waiters(url: str, count: int) -> None:
    status = [LEASEHOLD, "show", "--engine", url, "smoke", "--json"]
    while subprocess.run(status, stdout=subprocess.PIPE, text=True).stdout.count('"owner"') != 1 + count:
        time.sleep(0.1)


def on_windows(url: str, language: str) -> list[str]:
    *program, name = COMMANDS[language]
    source = Path(f"{os.getpid()}{name}")
    source.write_text(HOLDERS[language])
    return [WINE, *program, str(source), url]


@pytest.mark.parametrize("url", ["redis", "postgres"], indirect=True)
@pytest.mark.parametrize("language", COMMANDS)
def test_each_excludes_the_other_until_it_is_killed(url: str, language: str) -> None:
    with running(*on_linux(url, "--ttl", "15s")) as linux:
        first = int(line(linux))
        with running(*on_windows(url, language)) as windows:
            assert line(windows) == "busy"
            linux.kill()
            second = int(line(windows))
            assert subprocess.run(on_linux(url, "--no-wait"), input=b"").returncode == BUSY
    assert first < second < int(subprocess.check_output(on_linux(url), input=b""))


@pytest.mark.parametrize(
    "url", ["postgres+tls", "mysql+tls", "redlock", "etcd", "zookeeper", "consul"], indirect=True
)
def test_a_lock_passes_from_linux_to_windows(url: str) -> None:
    # By default `run` is a writer, beside which ZooKeeper refuses a mutex.
    with running(*on_linux(url, "--permits=1/1")) as linux:
        token = int(line(linux))
        with running(*on_windows(url, "PYTHON")) as windows:
            assert line(windows) == "busy"
            linux.communicate()
            assert int(line(windows)) > token
            windows.communicate()
            assert windows.returncode == 0


@pytest.mark.parametrize("url", ["redis"], indirect=True)
@pytest.mark.parametrize(
    "wait", ["locks.mutex('smoke').acquire()", "asyncio.run(locks.aio.mutex('smoke').acquire())"]
)
def test_ctrl_c_ends_a_wait(url: str, wait: str) -> None:
    code = f"""import asyncio, ctypes, threading, leasehold_locks
def press_ctrl_c():
    input()
    # The console starts this thread for Ctrl-C.
    ctypes.windll.kernel32.CreateThread(None, None, ctypes.windll.kernel32.CtrlRoutine, 0, 0, None)
threading.Thread(target=press_ctrl_c).start()
locks = leasehold_locks.connect({url!r})
try:
    {wait}
except KeyboardInterrupt:
    print("interrupted", flush=True)
    input()
"""
    with running(*on_linux(url)) as linux:
        assert line(linux)
        with running(WINE, "python", "-c", code) as windows:
            wait_for_waiters(url, 1)
            print(file=windows.stdin, flush=True)
            assert line(windows) == "interrupted"
            wait_for_waiters(url, 0)
