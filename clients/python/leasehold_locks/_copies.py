"""Gives each native library one set of the package's private modules, however often the package is imported.

The library raises the errors of one `_errors` module, and has one service thread and one exit handler. So a
second import of the same file shares those modules, and a second interpreter loads the library again.
"""

import logging
import os
import sys
from importlib import import_module
from importlib.machinery import ExtensionFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from typing import Any

_PACKAGE = __name__.rpartition(".")[0]


def _load_again(native: Any) -> Any:
    """Loads a copy of the library, which gives it static variables of its own."""
    try:
        # The descriptor stays open, because the dynamic loader recognizes a library by its path.
        if hasattr(os, "memfd_create"):
            descriptor = os.memfd_create("leasehold")
        else:
            with import_module("tempfile").TemporaryFile() as file:
                descriptor = os.dup(file.fileno())
        with open(native.__file__, "rb") as library, open(descriptor, "wb", closefd=False) as copy:
            copy.write(library.read())
        loader = ExtensionFileLoader(native.__name__, f"/proc/self/fd/{descriptor}")
        spec: Any = spec_from_file_location(loader.name, loader.path, loader=loader)
        loader.exec_module(module := module_from_spec(spec))
    except (ImportError, OSError) as error:
        logging.getLogger("leasehold_locks").warning(
            "another interpreter of this process has imported leasehold, so `except` may miss its errors "
            "here (%s); give each application a process, as with WSGIDaemonProcess and "
            "WSGIApplicationGroup %%{GLOBAL}",
            error,
        )
        return native
    return module


def _load() -> None:
    native: Any = import_module(f"{_PACKAGE}._native")
    # Each interpreter has its own `sys`, which outlasts a purge of `sys.modules`.
    modules = vars(sys).setdefault("_leasehold_locks", {}).setdefault(native.Call, {})
    if not modules:
        modules["_native"] = native if native.adopt(modules) else _load_again(native)
    for name, module in modules.items():
        sys.modules[f"{_PACKAGE}.{name}"] = vars(sys.modules[_PACKAGE])[name] = module
    modules["_native"].Client.__module__ = f"{_PACKAGE}._native"
    if "_sync" in modules:
        # Each import reads the environment's settings.
        modules["_checks"].mode.cache_clear()
        modules["_patching"].may_patch.cache_clear()
        return
    import_module(f"{_PACKAGE}._sync")
    for name, module in sys.modules.copy().items():
        if name.startswith(f"{_PACKAGE}._") and name != __name__:
            modules[name.removeprefix(f"{_PACKAGE}.")] = module
    if modules["_native"].adopt(modules):
        modules["_service"].register_exit_handler()


_load()
