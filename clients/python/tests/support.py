"""Helpers of the tests and of their child processes."""

import asyncio
import functools
import os
import signal
import subprocess
import sys
import textwrap
import time
import traceback
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

import leasehold_locks as lh

# Far longer than any event takes on a loaded machine.
PATIENCE = 30

_PRELUDE = """\
import os, signal, sys, threading, time
import leasehold_locks as lh
# A shell starts background jobs with SIGINT ignored, and Python then installs no handler.
signal.signal(signal.SIGINT, signal.default_int_handler)
url = sys.argv[1]
locks = lh.connect(url, ttl=600)
"""


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.005)


def claims(locks: lh.Client) -> list[lh.Claim]:
    return [claim for queue in locks.inspect() for claim in queue.claims]


def is_free(lock: lh.Mutex) -> bool:
    guard = lock.acquire(0)
    if guard is not None:
        guard.release()
    return guard is not None


def in_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Runs a coroutine test in a new event loop."""

    @functools.wraps(test)
    def run(*args: Any, **kwargs: Any) -> None:
        asyncio.run(test(*args, **kwargs))

    return run


@contextmanager
def script(url: str, code: str, *, before: str = "") -> Iterator[subprocess.Popen[str]]:
    """Starts a Python process in which `locks` is a client of `url`. It is killed at the end."""
    source = f"{before}\n{_PRELUDE}{textwrap.dedent(code)}"
    # From Python 3.12 on, a fork beside threads warns.
    command = [sys.executable, "-u", "-Wignore:This process:DeprecationWarning", "-c", source, url]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    line = process.stdout.readline()
    assert line, process.stderr.read()
    return line.strip()


def run(url: str, code: str, *, before: str = "") -> str:
    """Runs a `script` that must succeed without a word on its standard error, and returns its output."""
    with script(url, code, before=before) as process:
        output, errors = process.communicate(timeout=3 * PATIENCE)
        assert (process.returncode, errors) == (0, ""), errors
        return output.strip()


def in_child(work: Callable[[], object]) -> None:
    """Runs `work` in a forked child, which must succeed."""
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            signal.alarm(PATIENCE)
            work()
            status = 0
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(status)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert status == 0, f"the child ended with {status}"
