#!/usr/bin/env python3
"""Regenerates the catalogs in _functions.py from empty servers of PostgreSQL, MySQL and MariaDB.

    dev/packaging/sql_functions.py postgres://postgres@HOST:PORT/postgres mysql://root@HOST:PORT ...

It needs psycopg and PyMySQL. It only adds names, so that the list covers older servers too.
"""

import re
import sqlite3
import sys
import textwrap
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pymysql  # type: ignore[import-untyped]

TARGET = Path(__file__).parents[2] / "clients/python/leasehold_locks/fence/_functions.py"
EXTENSIONS = "citext cube earthdistance fuzzystrmatch hstore intarray ltree pg_trgm pgcrypto unaccent"
# A function that writes must be volatile and unsafe for parallel queries. The functions behind operators are
# left out, because a query that calls `charge` means the application's function, and not `>=` for "char".
# A query cannot call the others that are left out. Reserved words are included because a parenthesis can
# follow them.
POSTGRES = """
    SELECT proname FROM pg_proc
    WHERE pronamespace::regnamespace::text IN ('pg_catalog', 'public') AND proname !~ '^binary_upgrade_'
        AND NOT (proargtypes::regtype[] || prorettype::regtype) && '{internal,cstring,trigger}'
        AND (coalesce(obj_description(oid, 'pg_proc'), '') !~ '^implementation of' OR proname = 'starts_with')
    GROUP BY proname HAVING bool_and(provolatile <> 'v' OR proparallel <> 'u')
    UNION SELECT word FROM pg_get_keywords() WHERE catcode <> 'U'"""
# The built-in functions of these categories change no table. MariaDB's SETVAL is not among them.
MARIADB = "SELECT function FROM information_schema.sql_functions"
MYSQL = """
    SELECT topic.name FROM mysql.help_topic topic JOIN mysql.help_category category USING (help_category_id)
    WHERE category.name REGEXP 'Functions|Operators|XML' AND category.name NOT REGEXP 'Loadable|Internal'
    UNION SELECT word FROM information_schema.keywords WHERE reserved"""
SQLITE = "SELECT name FROM pragma_function_list WHERE builtin AND name <> 'load_extension'"


def catalog(url: str) -> tuple[str, list[str]]:
    if url == "sqlite:":
        return "SQLITE", [name for (name,) in sqlite3.connect(":memory:").execute(SQLITE)]
    if url.startswith("postgres"):
        with psycopg.connect(url) as postgres, postgres.transaction(force_rollback=True):
            for extension in EXTENSIONS.split():
                postgres.execute(f"CREATE EXTENSION {extension}")
            return "POSTGRES", [name for (name,) in postgres.execute(POSTGRES)]
    parts = urlsplit(url)
    with pymysql.connect(host=parts.hostname, port=parts.port, user=parts.username) as mysql:
        (cursor := mysql.cursor()).execute(MARIADB if "MariaDB" in mysql.get_server_info() else MYSQL)
        return "MYSQL", [name.removesuffix(" FUNCTION") for (name,) in cursor]


text = TARGET.read_text()
for section, found in map(catalog, ["sqlite:", *sys.argv[1:]]):
    before, start, rest = text.partition(f'\n{section} = """\n')
    old, end, after = rest.partition('"""')
    names = {name.upper() for name in (*old.split(), *found) if re.fullmatch(r"(?!pg_)\w+", name)}
    text = f"{before}{start}{textwrap.fill(' '.join(sorted(names)), 110)}\n{end}{after}"
TARGET.write_text(text)
