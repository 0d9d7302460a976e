"""Runs the examples of docs/python.md, docs/reference/python.md and docs/django.md.

That of the metrics is in test_frameworks.py.
"""

import json
import os
import re
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from threading import get_ident
from typing import Any

import pytest
import redis
from databases import django_alias, engine, for_django, kind, sql
from django.db.transaction import atomic
from programs import APPS, ROOT, examples, python
from sqlalchemy import Column, Integer, Table
from sqlalchemy.orm import Session, registry
from support import claims, eventually

import leasehold_locks as lh

Server = Callable[[str], str]


def test_every_example_is_under_a_heading_that_a_test_runs() -> None:
    headings = (
        "Python",
        "Locks",
        "Fences",
        "Transactions",
        "Decorators",
        "Jobs",
        "Elections",
        "Tests",
        "Metrics",
    )
    tested = sum(len(examples(heading)) for heading in headings)
    assert tested == (ROOT / "docs/python.md").read_text().count("```python")


def test_the_examples_of_the_reference(locks: lh.Client) -> None:
    blocks = examples(page="reference/python")
    assert len(blocks) == 2
    for block in blocks:
        names: dict[str, Any] = {"locks": locks}
        exec(block, names)
        assert names["inner"].token == names["outer"].token


def test_a_nested_read_lock_succeeds_unless_a_writer_waits(locks: lh.Client, other: lh.Client) -> None:
    config = locks.rwlock("config")
    with ThreadPoolExecutor(1) as pool:
        with config.read():
            with config.read():
                assert len(claims(locks)) == 2
            writer = pool.submit(other.rwlock("config").acquire_write)
            eventually(lambda: len(claims(locks)) == 2)
            assert config.acquire_read(timeout=0) is None
            with locks.rwlock("config", reentrant=True).read(timeout=0):
                assert not writer.done()
        writer.result().release()


def test_locks_and_fences(server: Server, tmp_path: Path, name: str) -> None:
    sql(server("postgres"), f"CREATE DATABASE {name}")
    postgres, redis_url = f"{server('postgres').rsplit('/', 1)[0]}/{name}", server("redis")
    sql(postgres, "CREATE TABLE stock AS SELECT 42 AS id, 5 AS quantity")
    program = "".join(examples("Python", "Locks", "Fences")).replace("timeout=5", "timeout=60")
    program = program.replace("report.txt", str(report := tmp_path / "report.txt"))
    printed = python("-c", program, DATABASE_URL=postgres, REDIS_URL=redis_url, XDG_STATE_HOME=str(tmp_path))
    assert re.fullmatch(r"locked, with token \d+\n.*'config'.*\n0 \d+\n\[\d+, \d+\]", printed)
    assert sql(postgres, "SELECT quantity FROM stock") == [4]
    assert report.read_text() == "42 sold"
    with redis.Redis.from_url(redis_url) as client:
        assert client.get("sold:{42}") == b"1"


@pytest.mark.versions
@pytest.mark.old_sqlalchemy
@pytest.mark.parametrize(
    "options", [[], pytest.param(["--parallel=2"], marks=pytest.mark.long)], ids=["serial", "parallel"]
)
def test_django_under_its_test_runner(database: str, options: list[str], tmp_path: Path, name: str) -> None:
    if options and kind(database) == "mysql":
        pytest.skip(
            "Django clones a MySQL database with mysqldump, which would read this machine's option files"
        )
    shutil.copytree(APPS / "shop", tmp_path / "shop")
    for example in examples(page="django"):
        file = tmp_path / example.splitlines()[0].removeprefix("# ")
        file.parent.mkdir(parents=True, exist_ok=True)
        code = example.replace("timeout=5", "timeout=60")
        with file.open("a") as module:
            module.write(code.replace(', schema="leasehold"', "") if kind(database) == "mysql" else code)
    settings = for_django(database)
    if kind(database) != "sqlite":
        sql(database, f"CREATE DATABASE {name}")
        settings["NAME"] = name
    path = os.pathsep.join([str(tmp_path), os.environ["PYTHONPATH"]])
    python(
        "-m",
        "django",
        "test",
        "shop",
        "--settings=shop.settings",
        *options,
        DATABASE=json.dumps(settings),
        PYTHONPATH=path,
    )
    if kind(database) == "sqlite":
        assert not list(tmp_path.glob("data.db*"))
    else:
        real = f"{database.rsplit('/', 1)[0]}/{name}"
        # On MySQL a schema is a database, and other tests use the one named `leasehold`.
        schemas = f"'{name}'" if kind(database) == "mysql" else "'public', 'leasehold'"
        assert not sql(real, f"SELECT 1 FROM information_schema.tables WHERE table_schema IN ({schemas})")


def test_the_replacements_for_other_libraries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    url = f"sqlite:{tmp_path}/data.db"
    names = {"lh": lh, "locks": lh.connect("memory:"), "alias": django_alias(url)}
    rows = (ROOT / "docs/python.md").read_text().split("|---|---|\n")[-1].splitlines()
    snippets = [code for row in rows for code in re.findall("`(.*?)`", row.split("|")[2])]
    assert len(snippets) == 14
    for code in snippets:
        ending = (
            " pass" if code.endswith(":") else "\ndef job(): return 1\nassert job()" if code[0] == "@" else ""
        )
        with atomic(names["alias"]) if "until_commit" in code else nullcontext():
            exec(code.replace("lock())", "lock(), alias)") + ending, names)


def test_the_examples_of_tests(isolated_locks: lh.Client) -> None:
    names = {"lh": lh, "pytest": pytest, "locks": lh.connect("memory:")}
    exec(*examples("Tests"), names)
    names["test_no_gpu_is_free"](isolated_locks)
    names["test_a_loss_is_reported"](isolated_locks)


def test_the_examples_with_a_session_log_nothing(
    url: str, locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    class Stock:
        quantity: int

    mapper, bind = registry(), engine(f"{url}.data")
    columns = Column("id", Integer, primary_key=True), Column("quantity", Integer)
    mapper.map_imperatively(Stock, Table("stock", mapper.metadata, *columns))
    sql(f"{url}.data", "CREATE TABLE stock AS SELECT 42 AS id, 50 AS quantity")
    for example in examples("Transactions") + examples("Decorators") + examples("Jobs"):
        caplog.clear()
        with Session(bind) as session:
            names = {"lh": lh, "locks": locks, "session": session, "Stock": Stock}
            exec(compile(example, example.splitlines()[0], "exec"), names)
        reported = [each.message for each in caplog.records if each.thread == get_ident()]
        assert not reported, example
