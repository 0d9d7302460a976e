"""LEASEHOLD_HOOKS, which a process reads once, so each test has a process of its own."""

from pathlib import Path

import pytest
from support import run

pytestmark = pytest.mark.versions
ORMS = """
import logging, sys
import django.conf, django.db.backends.utils, django.db.backends.base.base, django.db.transaction
import django.db.backends.base.creation, sqlalchemy as sa, sqlalchemy.orm
logging.basicConfig(stream=sys.stdout, format="%(message)s")
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "data.db"}
django.conf.settings.configure(DATABASES={"default": database})
django.setup()
engine = sa.create_engine("sqlite:///data.db")
"""


@pytest.fixture(autouse=True)
def in_own_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("value", ["off", "on", "", "no"])
def test_only_off_leaves_the_classes_alone(url: str, monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv("LEASEHOLD_HOOKS", value)
    before = f"""{ORMS}
def methods():
    modules = [each for name, each in sys.modules.copy().items() if name.startswith(("django", "sqlalchemy"))]
    classes = {{cls for module in modules for cls in vars(module).values() if type(cls) is type}}
    return {{(cls, name): each for cls in classes for name, each in vars(cls).items() if callable(each)}}
original = methods()
"""
    code = """
        lh.django.connect().exclusive("job", record=True)(lambda: None)()
        with django.db.transaction.atomic():
            lh.until_commit.django(locks.mutex("m").lock())
        django.db.connection.cursor().execute(lh.fence.schema("sqlite"))
        with locks.mutex("m").lock() as guard, lh.fence.django(guard):
            pass
        now = methods()
        print(any(now[key] is not original[key] for key in original))
    """
    *warnings, result = run(url, code, before=before).splitlines()
    assert result == str(value != "off")
    assert warnings == (
        ["LEASEHOLD_HOOKS is 'no', which counts as on; use on, off, no-django or no-sqlalchemy"]
        if value == "no"
        else []
    )


@pytest.mark.parametrize("orm", ["django", "sqlalchemy"])
@pytest.mark.parametrize("value", ["on", "off"])
def test_fences_and_until_commit_work_alike(
    url: str, monkeypatch: pytest.MonkeyPatch, orm: str, value: str
) -> None:
    monkeypatch.setenv("LEASEHOLD_HOOKS", value)
    code = f"""
        logging.disable()
        django.db.connection.cursor().execute(lh.fence.schema("sqlite"))
        django.db.connection.cursor().execute("CREATE TABLE sales (n int)")
        if {orm == "django"}:
            own, begin = (), django.db.transaction.atomic
            execute = lambda sql: django.db.connection.cursor().execute(sql)
        else:
            session = sa.orm.Session(engine)
            own, begin, execute = (session,), session.begin, lambda sql: session.execute(sa.text(sql))
        with lh.testing.isolated() as faults:
            for name in "ab":
                try:
                    with faults.mutex(name).lock() as guard:
                        if name == "b":
                            with begin():
                                execute("INSERT INTO sales VALUES (1)")
                        faults.lost(name)
                        with lh.fence.{orm}(guard, *own):
                            execute("INSERT INTO sales VALUES (2)")
                except lh.Lost as loss:
                    print(loss.progress)
            try:
                with begin():
                    lh.until_commit.{orm}(faults.mutex("c").lock(), *own)
                    execute("INSERT INTO sales VALUES (3)")
                    faults.lost("c")
            except lh.Lost:
                print(*execute("SELECT sum(n) FROM sales").fetchone())
    """
    assert run(url, code, before=ORMS).split() == [
        "rolled-back" if value == "on" else "partial",
        "partial",
        "1",
    ]
