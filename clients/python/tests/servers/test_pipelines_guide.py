"""Runs docs/pipelines.md with a process pool and a Dask cluster."""

from pathlib import Path

import pytest
from programs import examples, python

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SHARED_LOCK = """
from pathlib import Path

from distributed import Client

import leasehold_locks as lh

def increment(_, lock):
    with lock:
        Path("count").write_text(str(int(Path("count").read_text()) + 1))

if __name__ == "__main__":
    Path("count").write_text("0")
    lock = lh.connect("sqlite:").mutex("count").as_lock()
    with Client(n_workers=2, threads_per_worker=2, dashboard_address=None) as cluster:
        cluster.gather(cluster.map(increment, range(60), lock=lock))
"""


def run(code: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(directory)
    Path("pipeline.py").write_text(code)
    return python("pipeline.py", XDG_STATE_HOME=str(directory))


def test_the_guide(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run("".join(examples(page="pipelines")), tmp_path, monkeypatch) == "downloading model.bin"
    assert (tmp_path / "report.txt").read_text() == "extracted\nloaded\n" * 2
    assert (tmp_path / "sales-02.csv").read_text() == "day,sold\n02,42\n"


def test_dask_workers_share_a_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run(SHARED_LOCK, tmp_path, monkeypatch)
    assert (tmp_path / "count").read_text() == "60"
