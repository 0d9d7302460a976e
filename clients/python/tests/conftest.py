import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import leasehold_locks as lh

# The tests' child processes import the package from the checkout too.
os.environ["PYTHONPATH"] = os.pathsep.join([str(Path(__file__).parents[1]), str(Path(__file__).parent)])


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:{tmp_path}/locks.db"


@pytest.fixture
def locks(url: str) -> Iterator[lh.Client]:
    with lh.connect(url) as client:
        yield client


@pytest.fixture
def other(url: str) -> Iterator[lh.Client]:
    """A second client of the same engine."""
    with lh.connect(url, owner="other") as client:
        yield client


@pytest.fixture(autouse=True)
def as_in_a_new_process(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Hides the warnings, signals and unreleased guards of earlier tests."""
    count, earlier = lh._native.stop_count, lh._native.stop_count()
    monkeypatch.setattr("leasehold_locks._native.stop_count", lambda: count() - earlier)
    monkeypatch.setattr("leasehold_locks._service._warned", set())
    monkeypatch.setattr("leasehold_locks._containment._failed", failed := set())
    lh._transactions.progress.works.set(())
    lh._checks.mode.cache_clear()
    yield
    assert not failed, "a check has switched itself off"


@pytest.fixture(params=["warn", "strict", "off"])
def mode(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Each value of LEASEHOLD_CHECKS."""
    monkeypatch.setenv("LEASEHOLD_CHECKS", request.param)
    return request.param
