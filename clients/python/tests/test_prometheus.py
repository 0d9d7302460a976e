"""The metrics, in one process and summed over several. They run in scripts, because `enable` is for good."""

import re
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, multiprocess
from prometheus_client.parser import text_string_to_metric_families
from support import eventually, read_line, run, script

import leasehold_locks as lh

pytestmark = pytest.mark.versions
ALERTS = Path(__file__).resolve().parents[3] / "monitoring/alerts.yml"


def test_the_series_of_the_alerts_are_exported(url: str) -> None:
    code = """
        import logging, contextlib, prometheus_client, sqlalchemy
        logging.disable()
        lh.prometheus.enable(["stock/*"])
        lh.prometheus.enable(["stock/*"])
        with lh.testing.isolated() as test, locks.election("e").campaign("here") as campaign:
            campaign.elected()
            locks.mutex("stock/1", fenced=True).acquire().release()
            with contextlib.suppress(lh.Lost), locks.mutex("stock/2").lock():
                test.lost("stock/2")
            with sqlalchemy.create_engine("sqlite://").connect() as connection, contextlib.suppress(lh.Stale):
                connection.exec_driver_sql(lh.fence.schema("sqlite"))
                connection.commit()
                for token in 2, 1:
                    with lh.fence.sqlalchemy(f"exclusive:{token}:stock/1", connection):
                        pass
            print(prometheus_client.generate_latest().decode())
    """
    text = run(url, code)
    names = {sample.name for family in text_string_to_metric_families(text) for sample in family.samples}
    assert set(re.findall(r"leasehold_(?!service|run)\w+", ALERTS.read_text())) <= names
    for line in (
        "lost_total{@} 1.0",
        "token_unread_total{@} 1.0",
        "holds{@} 0.0",
        'wait_duration_seconds_count{@,outcome="acquired"} 2.0',
        'hold_duration_seconds_bucket{@,le="900.0",outcome="released"} 1.0',
        'fence_rejected_total{group="stock/*"} 1.0',
        'leader{engine="memory",group="other",name="e"} 1.0',
    ):
        assert "leasehold_" + line.replace("@", 'engine="memory",group="stock/*"') in text


@pytest.mark.parametrize(
    "patch", ["", "import gevent.monkey; gevent.monkey.patch_all()"], ids=["plain", "gevent"]
)
def test_forked_workers_are_summed(url: str, tmp_path: Path, patch: str) -> None:
    code = """
        lh.prometheus.enable()
        locks.mutex("m").acquire().release()
        for _ in range(2):
            if os.fork() == 0:
                locks.mutex("m").acquire().release()
                sys.exit()
            os.wait()
        with locks.mutex("m").lock():
            print("held")
            time.sleep(600)
    """
    (directory := tmp_path / "metrics").mkdir()
    registry = CollectorRegistry()
    multiprocess.MultiProcessCollector(registry, str(directory))

    def value(name: str, **labels: str) -> float | None:
        return registry.get_sample_value(
            f"leasehold_{name}", {"engine": "sqlite", "group": "other", **labels}
        )

    before = f"{patch}\nimport os; os.environ['PROMETHEUS_MULTIPROC_DIR'] = {str(directory)!r}"
    with script(url, code, before=before) as process:
        read_line(process)
        eventually(lambda: value("holds") == 1)
        eventually(lambda: value("wait_duration_seconds_count", outcome="acquired") == 4)
        eventually(lambda: value("hold_duration_seconds_bucket", outcome="released", le="900.0") == 3)
    multiprocess.mark_process_dead(process.pid, str(directory))
    assert (value("holds"), value("lost_total")) == (0, 0)


def test_the_age_of_several_workers_is_the_oldest(url, tmp_path):
    (directory := tmp_path / "metrics").mkdir()
    before = f"import os; os.environ['PROMETHEUS_MULTIPROC_DIR'] = {str(directory)!r}"
    code = """
        lh.prometheus.enable()
        with locks.mutex(str(os.getpid())).lock():
            print("held")
            time.sleep(600)
    """

    def age(files):
        families = multiprocess.MultiProcessCollector.merge([str(file) for file in directory.glob(files)])
        samples = [sample for family in families for sample in family.samples]
        return sum(sample.value for sample in samples if "oldest_hold" in sample.name)

    with script(url, code, before=before) as one, script(url, code, before=before) as two:
        read_line(one)
        read_line(two)
        each = [f"*_{process.pid}.db" for process in (one, two)]
        eventually(lambda: all(map(age, each)))
    assert age("*.db") == max(map(age, each)) > 0


def test_bad_arguments_and_a_late_call_are_reported(url: str) -> None:
    with pytest.raises(TypeError, match="must be a list"):
        lh.prometheus.enable("stock/*")
    with pytest.raises(lh.InvalidInput, match=r"\*\*"):
        lh.prometheus.enable(["a/**/b"])
    assert "enable() earlier" in run(url, "sys.stderr = sys.stdout; locks.inspect(); lh.prometheus.enable()")


def test_a_worker_that_skips_its_exit_handlers_loses_nothing(url: str, tmp_path: Path) -> None:
    (directory := tmp_path / "metrics").mkdir()
    before = f"import os; os.environ['PROMETHEUS_MULTIPROC_DIR'] = {str(directory)!r}"
    run(url, "lh.prometheus.enable(); locks.mutex('m').acquire().release(); os._exit(0)", before=before)
    families = multiprocess.MultiProcessCollector(None, str(directory)).collect()
    samples = [(sample.name, sample.value) for family in families for sample in family.samples]
    assert {("leasehold_hold_duration_seconds_count", 1), ("leasehold_holds", 0)} <= set(samples)
