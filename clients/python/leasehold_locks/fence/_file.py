"""The fence for a file."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from .._errors import Error, Stale
from .._lease import Lease
from .._native import FileFence
from .._transactions import progress
from ._holders import sequencer


class FencedFile:
    """Accesses to one file. Each raises `Stale` once a later holder has entered."""

    def __init__(self, holder: object, path: str | os.PathLike[str]) -> None:
        self._works = [holder._work] if isinstance(holder, Lease) else []
        self._fence = FileFence(sequencer(holder), path)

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
        If the block leaves other files beside it, `OSError` is raised and nothing is replaced.
        """
        draft = self._fence.draft()
        try:
            yield Path(draft.path)
            progress.note_write([*self._works, *progress.current()])
            self._fence.replace_with(draft.path)
        except Error:
            raise
        except Exception as error:
            # A later holder removes the draft, which each library reports with an error of its own.
            try:
                self._fence.check()
            except Stale as stale:
                raise stale from error
            except OSError:
                pass
            raise
        finally:
            draft.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass
