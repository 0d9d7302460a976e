"""The Python examples of the manual pass mypy and pyright."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from programs import APPS, ROOT

PAGES = [ROOT / "README.md", ROOT / "clients/python/README.md", *sorted(ROOT.glob("docs/**/*.md"))]
# What a page's text says that the reader already has.
SESSION = "from sqlalchemy.orm import Session\nfrom models import Stock\nsession = Session()\n"
GIVEN = {
    "README.md": SESSION,
    "docs/python.md": SESSION,
    "docs/reference/python.md": "import leasehold_locks as lh\nlocks = lh.connect('sqlite:')\n",
}


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("page", [str(at.relative_to(ROOT)) for at in PAGES if "```python" in at.read_text()])
def test_the_examples(page: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    for module in "models.py", "reports.py":
        shutil.copy(APPS / module, tmp_path)
    if page == "docs/django.md":
        (tmp_path / "shop").mkdir()
        shutil.copy(APPS / "shop/models.py", tmp_path / "shop")
    for code in re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), flags=re.M | re.S):
        named = re.match(r"# (\S+\.py)\n", code)
        file = tmp_path / (named[1] if named else "page.py")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text((file.read_text() if file.exists() else GIVEN.get(page, "")) + code)

    # A page defines a function twice to show a wrong and a right way.
    settings = {"typeCheckingMode": "standard", "reportRedeclaration": False}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
    mypy = "--check-untyped-defs --explicit-package-bases --disable-error-code=no-redef"
    cache = tmp_path_factory.getbasetemp() / "mypy"
    problems = ""
    for checker in (
        ["mypy", *mypy.split(), "--disable-error-code=import-untyped", f"--cache-dir={cache}", "."],
        ["basedpyright", "--level=error", "--pythonpath", sys.executable],
    ):
        done = subprocess.run([sys.executable, "-m", *checker], cwd=tmp_path, capture_output=True, text=True)
        problems += done.stdout + done.stderr if done.returncode else ""
    assert not problems, problems
