"""Locks from an alias of Django's DATABASES."""

from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from databases import django_alias, for_django, sql
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.postgresql.psycopg_any import IsolationLevel
from support import eventually, is_free, run

import leasehold_locks as lh

Server = Callable[[str], str]
PASSWORD = "p:ss/w?r#d%41 &=+@é"


def assert_same_locks(alias: str, url: str) -> None:
    with lh.django.connect(alias) as ours, ours.mutex(alias).lock(), lh.connect(url) as theirs:
        assert theirs.mutex(alias).acquire(timeout=0) is None


def test_postgres_with_the_options_of_django_and_an_odd_database_name(server: Server, name: str) -> None:
    url = server("postgres")
    sql(url, f'CREATE DATABASE "{name}/ ?%"')
    options = {
        "isolation_level": IsolationLevel.SERIALIZABLE,
        "pool": {"max_size": 2},
        "server_side_binding": True,
        "connection_factory": object,
    }
    alias = django_alias(
        url, NAME=f"{name}/ ?%", OPTIONS=options | {"connect_timeout": 30, "keepalives": True}
    )
    assert_same_locks(alias, f"{url.rsplit('/', 1)[0]}/{name}%2F%20%3F%25")


def test_postgres_with_a_search_path_and_a_role(server: Server, name: str) -> None:
    sql(server("postgres"), f"CREATE DATABASE {name}")
    url = f"{server('postgres').rsplit('/', 1)[0]}/{name}"
    sql(url, f'CREATE ROLE "{name} owner"', f'CREATE SCHEMA s{name} AUTHORIZATION "{name} owner"')
    alias = django_alias(url, OPTIONS={"options": f"-c search_path=s{name}", "assume_role": f"{name} owner"})
    assert_same_locks(alias, f"{url}?schema=s{name}")
    assert sql(url, f"SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 's{name}'") == [
        f"{name} owner"
    ]


def test_postgres_by_socket_service_and_variable(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = server("postgres")
    [socket] = sql(url, "SHOW unix_socket_directories")
    assert_same_locks(django_alias(url, HOST=socket), url)

    (tmp_path / "services").write_text(
        "[shop]\nhost={HOST}\nport={PORT}\nuser={USER}\ndbname={NAME}\n".format(**for_django(url))
    )
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    assert_same_locks(django_alias(url, NAME="", USER="", HOST="", PORT="", OPTIONS={"service": "shop"}), url)

    monkeypatch.setenv("PGPORT", str(urlsplit(url).port))
    assert_same_locks(django_alias(url, PORT=""), url)


def test_postgres_with_an_odd_password_in_the_settings_or_from_a_callback(server: Server, name: str) -> None:
    url = server("postgres")
    sql(url, f"CREATE ROLE {name} LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
    [rules] = map(Path, sql(url, "SHOW hba_file"))
    rules.write_text(f"host all {name} all scram-sha-256\n{rules.read_text()}")
    [loaded] = sql(url, "SELECT pg_conf_load_time()")
    sql(url, "SELECT pg_reload_conf()")
    eventually(lambda: sql(url, "SELECT pg_conf_load_time()") != [loaded])
    assert_same_locks(django_alias(url, USER=name, PASSWORD=PASSWORD), url)

    wrong = django_alias(url, USER=name, PASSWORD=f"{PASSWORD}!")
    with pytest.raises(lh.Denied) as refusal:
        lh.django.connect(wrong).inspect()
    assert "p:ss" not in str(refusal.value)
    for credentials in lambda: PASSWORD, lambda: (name, PASSWORD):
        with lh.connect(lh.django.url(wrong), credentials=credentials) as locks:
            assert is_free(locks.mutex(name))


@pytest.mark.long
@pytest.mark.parametrize(("kind", "other_kind"), [("postgres", "mysql"), ("mysql", "postgres")])
def test_required_tls_accepts_a_private_ca_as_the_driver_does(
    server: Server, kind: str, other_kind: str
) -> None:
    url = server(f"{kind}+tls")
    ca, other = (server(f"{each}+tls").split("&ca=")[1] for each in (kind, other_kind))

    def alias(ca: str | None) -> str:
        postgres, mysql = (
            {"sslmode": "require", "sslrootcert": ca},
            {"ssl_mode": "REQUIRED", "ssl": {"ca": ca}},
        )
        return django_alias(url, OPTIONS=postgres if kind == "postgres" else mysql)

    assert_same_locks(alias(None), url)
    assert_same_locks(alias(ca), url)
    with pytest.raises(lh.Error, match="certificate"):
        lh.django.connect(alias(other)).inspect()


@pytest.mark.long
def test_mysql_by_password_socket_and_option_file(
    server: Server, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, user = server("mysql"), name[:20]
    sql(
        url,
        f"CREATE USER {user}@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'",
        f"GRANT ALL ON *.* TO {user}@'127.0.0.1'",
    )
    options = {
        "charset": "utf8mb4",
        "init_command": "SET sql_mode='STRICT_ALL_TABLES'",
        "isolation_level": "serializable",
    }
    assert_same_locks(django_alias(url, USER=user, PASSWORD=PASSWORD, OPTIONS=options), url)

    file = tmp_path / "my.cnf"
    text = "[client]\ndatabase = {NAME}\nhost = {HOST}\nport = {PORT}\ndefault-character-set = utf8\n"
    text += 'user = {0}\npassword = "{1}"\n'
    file.write_text(text.format(user, PASSWORD, **for_django(url)))
    assert_same_locks(
        django_alias(url, NAME="", USER="", HOST="", PORT="", OPTIONS={"read_default_file": str(file)}), url
    )

    [socket] = sql(url, "SELECT @@socket")
    assert_same_locks(django_alias(url, HOST=socket), url)

    # mysqlclient, unlike PyMySQL, takes `localhost` for the default socket.
    alias = django_alias(url, HOST="localhost")
    monkeypatch.setattr(connections[alias].Database, "__name__", "MySQLdb")
    monkeypatch.setenv("MYSQL_UNIX_PORT", socket)
    assert "socket=" in lh.django.url(alias)
    assert_same_locks(alias, url)


@pytest.mark.parametrize(
    ("line", "mode"),
    [("ssl-verify-server-cert", "verify-full"), ("loose-ssl = 1", "no-verify"), ("ssl = 0", "")],
)
def test_mysql_keeps_the_tls_of_its_option_file(tmp_path: Path, line: str, mode: str) -> None:
    (file := tmp_path / "my.cnf").write_text(f"[client]\npassword = secret\n{line}\n")
    alias = django_alias("mysql://app@127.0.0.1/shop", OPTIONS={"read_default_file": str(file)})
    assert lh.django.url(alias).partition("sslmode=")[2].partition("&")[0] == mode


@pytest.mark.parametrize(
    ("comment", "cause"),
    [(b"\npassword = caf\xe9", "not valid UTF-8"), (b"\0", "NUL byte"), (b" " * 2**20, "limit of 1 MiB")],
    ids=["latin-1", "nul", "large"],
)
def test_an_unusable_option_file_names_the_cause(tmp_path: Path, comment: bytes, cause: str) -> None:
    saved = "\ufeff[client]\r\nuser = marie\r\n# é".encode()
    (file := tmp_path / "my.cnf").write_bytes(saved)
    alias = django_alias("mysql://127.0.0.1/shop", USER="", OPTIONS={"read_default_file": str(file)})
    assert "marie" in lh.django.url(alias)
    file.write_bytes(saved + b"\xe9\nhost = unused\xe9\n[mysqldump]\npassword = \xe9")
    assert "marie" in lh.django.url(alias)
    file.write_bytes(saved + comment)
    with pytest.raises(ImproperlyConfigured, match=cause):
        lh.django.url(alias)


@pytest.mark.parametrize("form", [Path, "file:{}?mode=rwc".format])
def test_sqlite_locks_in_a_file_beside_the_database(tmp_path: Path, form: Callable[[str], Any]) -> None:
    alias = django_alias("sqlite:", NAME=form(f"{tmp_path}/my shop.db"), OPTIONS={"timeout": 20})
    assert_same_locks(alias, f"sqlite:{tmp_path}/my%20shop.db.locks")
    assert is_free(lh.django.connect(alias).mutex("a")), "the shared client stays usable after `with`"


def test_what_cannot_work_is_refused_with_the_remedy(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    url = server("postgres")
    with pytest.raises(ValueError, match="cannot honour `sslcrl`"):
        lh.django.connect(django_alias(url, OPTIONS={"sslcrl": "revoked.pem"})).inspect()
    with pytest.raises(ValueError, match="no alias 'other'; use one of: default"):
        lh.django.connect("other").inspect()
    with pytest.raises(TypeError, match="alias of DATABASES"):
        lh.django.connect(connections["default"])
    alias = django_alias(url)
    monkeypatch.setattr(connections[alias], "vendor", "oracle")
    with pytest.raises(ImproperlyConfigured, match="locks need PostgreSQL, MySQL or SQLite"):
        lh.django.url(alias)
    with pytest.raises(ValueError, match="no fence for 'oracle'"), lh.fence.django("exclusive:1:a", alias):
        pytest.fail("entered")
    connections[alias].close()


@pytest.mark.parametrize(
    ("named", "is_other"),
    [
        ("postgresql://cron:secret@localhost/shop?sslmode=disable", False),
        ("jdbc:postgresql://127.0.0.1:5432/shop?currentSchema=public&password=secret", False),
        ("postgres://cron:secret@localhost/shop?schema=locks", True),
        ("postgres://cron:secret@localhost:5433/shop", True),
        ("postgres+advisory://cron:secret@localhost/shop", True),
        ("redis://:secret@localhost", True),
    ],
)
def test_another_engine_in_the_environment_is_reported(
    named: str, is_other: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("LEASEHOLD_ENGINE", named)
    caplog.set_level("INFO")
    # This reads the settings as a connection does, without making one.
    lh.django.connect(django_alias("postgres://app@127.0.0.1/shop", PASSWORD="secret"))._native.url()
    assert "are in postgres://localhost:5432/shop" in caplog.text
    assert ("exclusion at risk: LEASEHOLD_ENGINE names" in caplog.text) == is_other
    assert "secret" not in caplog.text


def test_a_failover_mode_names_the_same_locks() -> None:
    assert lh._native.locate("jdbc:mariadb:sequential://db/app?user=u")[0] == "mysql://db:3306/app"


def test_the_locks_can_have_a_schema_of_their_own(server: Server, name: str, url: str) -> None:
    sql(server("postgres"), f"CREATE DATABASE {name}")
    database = f"{server('postgres').rsplit('/', 1)[0]}/{name}"
    alias = django_alias(database)
    with lh.django.connect(alias, schema="own") as locks, locks.mutex("m").lock():
        assert lh.django.connect(alias, schema="own") is locks
    assert sql(database, "SELECT DISTINCT schemaname FROM pg_stat_user_tables") == ["own"]
    for schema, message in (None, "same schema"), ("other", "same schema"), ("", "is empty"):
        with pytest.raises(ValueError, match=message):
            lh.django.connect(alias, schema=schema)
    assert lh.django.url(django_alias(url), schema="own").endswith(".locks")
    with pytest.raises(ImproperlyConfigured, match="a database of their own"):
        lh.django.url(django_alias("mysql://app@127.0.0.1/shop"), schema="own")


def test_options_lock_where_the_joined_url_does(server: Server, name: str) -> None:
    sql(server("postgres"), f"CREATE DATABASE {name}")
    database, options = f"{server('postgres').rsplit('/', 1)[0]}/{name}", {"schema": "own"}
    alias = django_alias(database)
    with lh.connect(f"{database}?schema=own") as joined, joined.mutex("m").lock():
        for client in (
            lh.connect(database, options=options),
            lh.connect(lambda: database, options=options),
            lh.connect(lh.django.url(alias, options=options)),
            lh.django.connect(alias, options=options),
        ):
            with client:
                assert client.mutex("m").acquire(0) is None
    assert lh.django.connect(alias, options=dict(options)) is client
    with pytest.raises(ValueError, match="has other options"):
        lh.django.connect(alias)
    with pytest.raises(lh.InvalidInput, match="`schema` contradicts"):
        lh.django.url(alias, schema="other", options=options)


def test_the_test_database_is_dropped_without_hooks(
    server: Callable[[str], str], url: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEASEHOLD_HOOKS", "off")
    database = for_django(postgres := server("postgres")) | {"TEST": {"NAME": name}}
    code = f"""
        import django.conf, django.db
        django.conf.settings.configure(DATABASES={{"default": {database}}})
        django.setup()
        django.db.connection.creation.create_test_db(verbosity=0)
        with lh.django.connect().mutex("m").lock():
            pass
        django.db.connection.creation.destroy_test_db(verbosity=0)
    """
    run(url, code, before="import logging; logging.disable()")
    assert sql(postgres, f"SELECT 1 FROM pg_database WHERE datname = '{name}'") == []
