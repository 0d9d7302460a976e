"""The fence for a file."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from .._lease import Lease
from .._native import FileFence
from .._transactions import progress
from ._holders import sequencer


class FencedFile:
    """Accesses to one file. Each raises `Stale` once a later holder has entered."""

    def __init__(self, holder: object, path: str | os.PathLike[str]) -> None:
        self._works = [holder._work] if isinstance(holder, Lease) else []
        self._fence = FileFence(sequencer(holder), path)
        self._path = Path(path).resolve()

    def read(self) -> bytes | None:
        """Returns the file's content, or `None` if the file does not exist."""
        return self._fence.read()

    def write(self, content: bytes) -> None:
        """Replaces the file atomically. It is on disk when this returns."""
        progress.note_write([*self._works, *progress.current()])
        self._fence.write(content)

    @contextmanager
    def replacing(self) -> Iterator[Path]:
        """Returns a context manager that gives a temporary path, at which the block creates the new file.

        That file replaces the fenced one at the end of the block. After an exception it is removed instead.
        """
        from tempfile import TemporaryDirectory

        # Libraries choose a format by the file's name, and skip hidden entries when they read a directory.
        with TemporaryDirectory(prefix=".", suffix=".draft", dir=self._path.parent) as directory:
            yield (draft := Path(directory, self._path.name))
            progress.note_write([*self._works, *progress.current()])
            self._fence.replace_with(draft)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass
