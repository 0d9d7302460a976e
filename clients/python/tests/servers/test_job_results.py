"""What `leasehold history` shows for the jobs of this package."""

import asyncio
import json
import sqlite3
from contextlib import suppress
from pathlib import Path

from programs import COMMAND, output
from support import eventually

import leasehold_locks as lh


def test_a_run_has_the_type_of_its_exception_or_its_time_limit(tmp_path: Path) -> None:
    url = f"sqlite:{tmp_path}/locks.db"
    with lh.connect(url) as locks:

        @locks.exclusive("job", record=True)
        def fail() -> None:
            raise sqlite3.OperationalError("secret")

        @locks.aio.exclusive("job", record=True)
        async def fail_later() -> None:
            raise ValueError("secret")

        @locks.exclusive("job", record=True, at_most=2)
        def hang() -> None:
            eventually(lambda: not lh.current_guard().valid)

        for call in (fail, lambda: asyncio.run(fail_later()), hang):
            with suppress(sqlite3.Error, ValueError, lh.Lost):
                call()
    text = output(COMMAND, "history", "job", "--json", "--engine", url)
    assert [(run["exception"], run["time_limit_ms"]) for run in json.loads(text)["runs"]] == [
        (None, 2000),
        ("ValueError", None),
        ("sqlite3.OperationalError", None),
    ]
    assert "secret" not in text
