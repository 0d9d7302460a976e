"""The examples of lost-locks.md, semaphores.md and transactions.md, and the statements around them."""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import ModuleType

import pytest
from programs import COMMAND, ROOT, output
from support import claims, eventually

import leasehold_locks as lh

Follow = Callable[[str], ModuleType]


def blocks(page: str) -> list[tuple[str, str, str]]:
    """Returns the language and code of each block of a page, and the output that the page shows for it."""
    text = (ROOT / f"docs/{page}.md").read_text()
    return re.findall(r"^```(\w*)\n(.*?)^```\n(?:```text\n(.*?)^```\n)?", text, flags=re.M | re.S)


@pytest.fixture
def follow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Follow]:
    """A function that runs a page's blocks in an empty directory, and compares what each prints."""
    module = ModuleType("page")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(COMMAND.parent), prepend=os.pathsep)
    monkeypatch.delenv("LEASEHOLD_ENGINE", raising=False)

    def run(page: str) -> ModuleType:
        for language, code, shown in blocks(page):
            if language == "sh":
                print(output("sh", "-ec", code))
            else:
                assert language == "python"
                exec(code, vars(module))
            assert capsys.readouterr().out == shown, code
        return module

    yield run
    if hasattr(module, "db"):
        module.db.dispose()
    module.locks.close()


def test_a_handler_answers_each_error_as_the_table_says(follow: Follow) -> None:
    page = follow("lost-locks")

    def status(work: Callable[[], object]) -> int:
        with pytest.raises(lh.Error) as raised:
            work()
        return page.answer(raised.value)[0]

    def lose_after_a_commit(*, is_finished: bool) -> None:
        with lh.testing.isolated() as faults, page.locks.mutex("a").lock() as guard:
            with page.db.connect() as conn, lh.fence.sqlalchemy(guard, conn):
                conn.execute(page.text("UPDATE stock SET quantity = 1"))
            faults.lost("a")
            if not is_finished:
                guard.check()

    assert status(lambda: lose_after_a_commit(is_finished=True)) == 500
    assert status(lambda: lose_after_a_commit(is_finished=False)) == 500
    with lh.testing.isolated() as faults, faults.unreachable():
        assert status(page.sell_fenced) == 503
    assert [page.answer(error())[0] for error in (lh.Busy, lh.QueueFull)] == [503, 503]

    with page.db.begin() as conn:
        conn.execute(page.text(f"UPDATE leasehold_fence SET exclusive_token = {2**53 - 1}"))
    assert status(page.sell_fenced) == 500


def test_a_fourth_export_waits(follow: Follow) -> None:
    page = follow("semaphores")
    with ThreadPoolExecutor(1) as pool, page.locks.semaphore("exports", 3).lock(permits=2):
        assert pool.submit(page.export, "third").result() == "third"
        with page.locks.semaphore("exports", 3).lock():
            fourth = pool.submit(page.export, "fourth")
            eventually(lambda: len(claims(page.locks)) == 3)
            assert not fourth.done()
        assert fourth.result() == "fourth"


def test_shares_keep_the_limit(follow: Follow) -> None:
    page = follow("semaphores")
    assert all(page.PERMITS // (page.PERMITS // limit) == limit for limit in range(1, 101))
    for limits in [3] * 3, [5] * 5, [3, 5, 5, 5]:
        with lh.testing.isolated(), ExitStack() as holders:
            for limit in limits:
                holders.enter_context(page.import_slot(limit, timeout=0))
            with pytest.raises(lh.Busy):
                holders.enter_context(page.import_slot(5, timeout=0))


def test_the_command_is_refused_until_the_semaphore_is_idle(follow: Follow) -> None:
    page = follow("semaphores")
    command = [COMMAND, "run", "exports", "--permits", "1/5", "--wait", "1h", "true"]
    with page.locks.semaphore("exports", 3).lock():
        assert subprocess.run(command, check=False).returncode == 64
    assert subprocess.run(command, check=False).returncode == 0


def test_only_a_reentrant_nested_read_passes_a_waiting_writer(follow: Follow) -> None:
    page = follow("semaphores")
    plain = page.locks.rwlock("prices")

    def write() -> None:
        with plain.write():
            pass

    def nested_read_succeeds(lock: lh.RwLock) -> bool:
        with ThreadPoolExecutor(1) as pool, lock.read():
            pool.submit(write)
            eventually(lambda: len(claims(page.locks)) == 2)
            if inner := lock.acquire_read(timeout=0):
                inner.release()
            return inner is not None

    assert nested_read_succeeds(page.prices)
    assert not nested_read_succeeds(plain)
    with plain.read(), plain.read():
        pass


def test_there_is_no_downgrade_or_upgrade(follow: Follow) -> None:
    page = follow("semaphores")
    with lh.connect("sqlite:") as other:
        writer, reader = page.prices.acquire_write(), page.prices.acquire_read()
        writer.release()
        assert other.rwlock("prices").acquire_read(timeout=0) is None
        reader.release()
    with page.catalog.write():
        assert page.catalog.acquire_read(timeout=0) is None
    with page.prices.read():
        assert page.prices.acquire_write(timeout=0) is None


def test_the_page_about_transactions(follow: Follow) -> None:
    page = follow("transactions")
    with page.engine.connect() as db:
        assert db.exec_driver_sql("SELECT quantity FROM stock").scalar() == 12
