"""A WSGI application whose master process holds a lock when gunicorn forks."""

import json
import os
from collections.abc import Callable
from pathlib import Path

import leasehold_locks as lh

locks = lh.connect(os.environ["ENGINE"])
master = locks.mutex(f"{os.environ['NAME']}/master", ttl=600).acquire()
counter = Path(os.environ["COUNTER"])


def application(_: object, start_response: Callable[..., object]) -> list[bytes]:
    with locks.mutex(os.environ["NAME"]).lock() as guard:
        count = int(counter.read_text()) + 1
        counter.write_text(str(count))
    start_response("200 OK", [])
    return [json.dumps([count, guard.token, os.getpid(), master.valid]).encode()]
