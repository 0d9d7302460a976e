"""The Python example of the repository's README prints what the README shows."""

import os
import re
import subprocess
import sys
from pathlib import Path

README = Path(__file__).resolve().parents[3] / "README.md"


def test_the_example_prints_its_token(tmp_path: Path) -> None:
    text = README.read_text()
    [(code, shown)] = re.findall(r"```python\n([^`]*)```\s*```text\n([^`]*)```", text)
    assert text.count("```python") == 1
    environment = os.environ | {"XDG_STATE_HOME": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True, timeout=60)
    assert re.sub(r"\d+", "N", printed) == re.sub(r"\d+", "N", shown)
