"""Locks in a database of Django's `DATABASES` setting."""

import errno
import logging
import os
import re
from collections.abc import Mapping
from configparser import ConfigParser
from configparser import Error as ParseError
from functools import partial, wraps
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote, urlencode, urlsplit

from django import conf
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.creation import BaseDatabaseCreation
from django.db.backends.signals import connection_created

from . import _arguments, _native, _patching, _service
from ._arguments import EngineOptions, Seconds
from ._sync import Client, _wait

__all__ = ["connect", "url"]

Options = dict[str, Any]

# The OPTIONS that configure Django or the Python driver. The engine checks all others.
_DRIVER_OPTIONS = frozenset(
    {"isolation_level", "pool", "server_side_binding", "autocommit", "context", "cursor_factory"}
    | {"row_factory", "conv", "cursorclass", "init_command", "max_allowed_packet", "multi_statements"}
    | {"connection_factory", "connection_timeout", "defer_connect", "local_infile_dir", "time_zone"}
)
_MYSQL_FILE_OPTIONS = frozenset(
    {"host", "port", "socket", "user", "password", "database", "sslmode", "ssl_ca", "ssl_cert", "ssl_key"}
)
_MYSQL_NAMES = {"db": "database", "passwd": "password", "unix_socket": "socket", "ssl_mode": "sslmode"}
_MYSQL_SOCKETS = ("/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock", "/tmp/mysql.sock")


class _SharedClient(Client):
    """A client that all modules share, so closing it must not be final."""

    def close(self, timeout: Seconds | None = 5) -> None:
        _wait(self._close(timeout, reopen=True))


_clients: dict[str, Client] = {}
_schemas: dict[str, str | None] = {}
_options: dict[str, str] = {}


def connect(
    alias: str = "default", *, schema: str | None = None, options: EngineOptions | None = None
) -> Client:
    """Returns this process's client for the locks in the database `alias`.

    It reads the settings at its first use, so it can be created while a module is imported, and under a test
    runner it locks in the test database. It has connections of its own, which take no part in Django's
    transactions. After `close`, its next use connects again. The setting `LEASEHOLD_FINISHES_ON_STOP` is its
    `finishes_on_stop`.

    Args:
        alias: A key of `DATABASES`.
        schema: The schema of the lock tables on PostgreSQL. It has no effect on SQLite, and MySQL refuses it.
            All calls for one alias must name the same schema.
        options: Further options of the engine; see `leasehold_locks.connect`. All calls for one alias must
            give the same ones.
    """
    _require_alias(alias)
    _check_schema(schema)
    beside = _arguments.engine_options(options)
    if (first := _schemas.setdefault(alias, schema)) != schema:
        raise ValueError(
            f"another call for DATABASES[{alias!r}] has schema={first!r}, and locks in two schemas do not "
            "exclude each other; pass the same schema in every call"
        )
    if _options.setdefault(alias, beside) != beside:
        raise ValueError(
            f"another call for DATABASES[{alias!r}] has other options; pass the same in every call"
        )
    return _clients.setdefault(
        alias,
        _SharedClient._create(
            partial(_announced_url, alias, schema, beside), None, None, None, None, _finishes
        ),
    )


def _finishes() -> bool | None:
    name = "LEASEHOLD_FINISHES_ON_STOP"
    # Under `testing.isolated`, a job can run without any settings.
    has_settings = conf.settings.configured or conf.ENVIRONMENT_VARIABLE in os.environ
    return _arguments.optional_flag(name, getattr(conf.settings, name, None)) if has_settings else None


def _announced_url(alias: str, schema: str | None = None, options: str = "{}") -> str:
    # Queued tasks store this function with the arguments that their release has had.
    found = _native.join_url(url(alias, schema=schema), options)
    location, warning = _native.locate(found)
    if "sslmode=no-verify" in found:
        location += "; as with its driver, TLS does not verify the server"
    logging.getLogger("leasehold_locks").info("the locks of DATABASES[%r] are in %s", alias, location)
    if warning:
        _service.warn_once(f"{warning}; pass the URL that you mean to leasehold_locks.connect()")
    return found


def url(alias: str = "default", *, schema: str | None = None, options: EngineOptions | None = None) -> str:
    """Returns the engine URL of the database `alias`, with its password.

    The locks of a SQLite database are in a file beside it, whose name ends in `.locks`. A client that you
    create from this URL must be closed before a test runner drops its database.
    """
    _check_schema(schema)
    connection = _connection(alias)
    settings = connection.settings_dict
    match connection.vendor:
        case "postgresql":
            base, found = "postgres://", {"schema": schema} | _postgres(settings)
        case "mysql" if schema:
            raise ImproperlyConfigured(
                f"DATABASES[{alias!r}] is MySQL, which has no schemas within a database; leave `schema` out, "
                "and give the locks a database of their own, under another alias"
            )
        case "mysql":
            base, found = _mysql(settings, connection.Database.__name__)
        case "sqlite":
            base, found = "memory:" if connection.is_in_memory_db() else _sqlite(str(settings["NAME"])), {}
        case _:
            raise ImproperlyConfigured(
                f"DATABASES[{alias!r}] is {connection.display_name}, and locks need PostgreSQL, MySQL or "
                "SQLite; name another alias, or give leasehold_locks.connect() an engine URL"
            )
    pairs = {
        name: int(value) if isinstance(value, bool) else value
        for name, value in found.items()
        if value not in (None, "") and name not in _DRIVER_OPTIONS
    }
    joined = f"{base}?{urlencode(pairs, quote_via=quote)}" if pairs else base
    return _native.join_url(joined, _arguments.engine_options(options))


def _check_schema(schema: str | None) -> None:
    if schema is not None and not _arguments.text("schema", schema):
        raise ValueError('schema is empty; use a name such as "leasehold", or leave it out')


def _require_alias(alias: object) -> None:
    if not isinstance(alias, str):
        raise TypeError(f'expected an alias of DATABASES, such as "default", not {type(alias).__name__}')


def _connection(alias: str) -> Any:
    _require_alias(alias)
    if alias not in connections:
        raise ValueError(f"DATABASES has no alias {alias!r}; use one of: {', '.join(connections)}")
    return connections[alias]


def _login(settings: Mapping[str, Any]) -> Options:
    return {name.lower(): settings[name] for name in ("USER", "PASSWORD", "HOST", "PORT") if settings[name]}


def _postgres(settings: Mapping[str, Any]) -> Options:
    found: Options = {"dbname": settings["NAME"], **settings["OPTIONS"], **_login(settings)}
    if "service" not in found:
        # libpq reads these environment variables even if a host is named. The engine does not, so without
        # them it would keep the locks in a different place than Django's data.
        for name, variable in ("service", "PGSERVICE"), ("port", "PGPORT"), ("options", "PGOPTIONS"):
            if os.environ.get(variable):
                found.setdefault(name, os.environ[variable])
    if role := found.pop("assume_role", None):
        role = role.replace("\\", "\\\\").replace(" ", "\\ ")
        found["options"] = f"{found.get('options', '')} -c role={role}".strip()
    if found.get("sslmode") == "require":
        # In libpq this mode verifies only if there is a CA file, and never the host name.
        default = os.path.expanduser("~/.postgresql/root.crt")
        ca = (
            found.get("sslrootcert")
            or os.environ.get("PGSSLROOTCERT")
            or (os.path.exists(default) and default)
        )
        found |= {"sslmode": "verify-ca", "sslrootcert": ca} if ca else {"sslmode": "no-verify"}
    return found


def _mysql(settings: Mapping[str, Any], driver: str) -> tuple[str, Options]:
    given = {_MYSQL_NAMES.get(name, name): value for name, value in settings["OPTIONS"].items()}
    from_file = _option_file(given.pop("read_default_file", None), given.pop("read_default_group", "client"))
    found = (
        from_file | _login(settings) | ({"database": settings["NAME"]} if settings["NAME"] else {}) | given
    )
    for name in from_file:
        if found[name] is from_file[name] and "\0" in found[name]:
            raise ImproperlyConfigured(
                f"`{name}` in OPTIONS['read_default_file'] is not valid UTF-8; save the file as UTF-8"
            )
    ssl = found.pop("ssl", None) or {}
    if not isinstance(ssl, Mapping):
        raise ImproperlyConfigured(
            "the locks cannot use this OPTIONS['ssl']; give it as a dict with `ca`, `cert` and `key`"
        )
    found |= {f"ssl_{name}": value for name, value in ssl.items()}
    if str(found.get("sslmode")).upper() == "REQUIRED":
        # In MySQL's clients this mode verifies only if there is a CA file, and never the host name.
        found["sslmode"] = "verify-ca" if found.get("ssl_ca") else "no-verify"

    host, port = found.pop("host", "localhost"), found.pop("port", 3306)
    if host.startswith("/"):
        found["socket"] = host
    elif driver != "pymysql" and host != "localhost":
        found.pop("socket", None)
    elif driver != "pymysql" and "socket" not in found:
        # For mysqlclient, `localhost` means the default socket.
        found["socket"] = os.environ.get("MYSQL_UNIX_PORT") or next(
            filter(os.path.exists, _MYSQL_SOCKETS), None
        )
    mode = found.pop("mode_of_flags", None)
    if mode and not found.get("socket") and not found.get("ssl_ca"):
        found.setdefault("sslmode", mode)
    server = "" if found.get("socket") else f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"mysql://{server}/{quote(found.pop('database', ''), safe='')}", found


def _read_text(path: str) -> str:
    """Reads up to 1 MiB of UTF-8, with NUL in place of each invalid byte.

    Django's MySQL drivers read the file too, and know no UTF-16.
    """
    with Path(path).expanduser().open("rb") as file:
        data = file.read(2**20 + 1)
    if len(data) > 2**20:
        raise OSError(errno.EFBIG, "it is larger than the limit of 1 MiB; check the path")
    if b"\0" in data:
        raise OSError(errno.EILSEQ, "it has a NUL byte; save the file as UTF-8")
    text = re.sub("[\udc80-\udcff]", "\0", data.decode("utf-8-sig", "surrogateescape"))
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _option_file(path: str | None, group: str) -> Options:
    """Returns the connection's options in a MySQL option file."""
    if path is None:
        return {}
    parser = ConfigParser(allow_no_value=True, strict=False, interpolation=None)
    try:
        parser.read_string(_read_text(path))
    except (OSError, ParseError) as error:
        # Do not show the parser's message, because it may quote the password.
        reason = error.strerror if isinstance(error, OSError) else "it is not a list of groups and options"
        raise ImproperlyConfigured(f"cannot read OPTIONS['read_default_file'], {path}: {reason}") from None
    found = {}
    is_on = {}
    for section in filter(parser.has_section, ("client", group)):
        for key, value in parser.items(section):
            name = key.strip("\0 ").replace("-", "_").removeprefix("loose_")
            name = _MYSQL_NAMES.get(name, name)
            is_on[name] = str(value).lower() not in ("", "0", "off", "false")
            if value and name in _MYSQL_FILE_OPTIONS:
                found[name] = value[1:-1] if value[0] == value[-1] and value[0] in "'\"" else value
    # MariaDB's clients have these flags in place of `ssl-mode`.
    if is_on.get("ssl_verify_server_cert"):
        found["mode_of_flags"] = "verify-full"
    elif is_on.get("ssl"):
        found["mode_of_flags"] = "no-verify"
    return found


def _sqlite(name: str) -> str:
    path = unquote(urlsplit(name).path) if name.startswith("file:") else name
    return f"sqlite:{quote(os.path.realpath(path))}.locks"


def _disconnecting(method: Any) -> Any:
    """Wraps a test runner's method that creates, clones or destroys a database, to close all clients first.

    At their next use, the clients connect to the database that the settings then name.
    """

    @wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        for client in list(_clients.values()):
            client.close()
        return method(*args, **kwargs)

    return wrapper


def _on_connection(connection: Any, **_: object) -> None:
    """Closes all clients when Django connects under the alias `__no_db__`.

    This replaces `_disconnecting` under `LEASEHOLD_HOOKS=off`. Except on SQLite, a test runner connects under
    that alias before it creates, clones or destroys a database.
    """
    for client in list(_clients.values()) if connection.alias == "__no_db__" else ():
        client.close()


# The clients must disconnect before these steps, because PostgreSQL neither copies nor drops a database that
# is in use. Django has no signal for them.
if _patching.may_patch("django"):
    for _step in "create_test_db", "clone_test_db", "destroy_test_db":
        setattr(BaseDatabaseCreation, _step, _disconnecting(getattr(BaseDatabaseCreation, _step)))
else:
    connection_created.connect(_on_connection)
