"""The Python examples of the repository's and the package's README print what they show."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.parametrize("readme", ["README.md", "clients/python/README.md"])
def test_the_example_prints_its_token(readme: str, tmp_path: Path) -> None:
    text = (ROOT / readme).read_text()
    [(code, shown)] = re.findall(r"```python\n([^`]*)```\s*```text\n([^`]*)```", text)
    # The test of the guide runs the other blocks.
    for other in set(re.findall(r"```python\n([^`]*)```", text)) - {code}:
        assert other in (ROOT / "docs/python.md").read_text()
    environment = os.environ | {"XDG_STATE_HOME": str(tmp_path)}
    command = [sys.executable, "-c", code]
    printed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=60)
    assert re.sub(r"\d+", "N", printed) == re.sub(r"\d+", "N", shown)
