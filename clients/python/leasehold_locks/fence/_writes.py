"""Finds statements that write. Test cases are in clients/binding/losses.json."""

import re

from . import _functions
from ._statements import _TOKENS, _text, _tokens

_READS = rf"(?:{'|'.join(_functions.READS.split())})\b"
_CATALOGS = {"postgres": set(_functions.POSTGRES.split()), "mysql": set(_functions.MYSQL.split())}
_CALL = re.compile(rf"""\b(?=\w+["`]?\s*\()(?!{_READS})""", re.I)
_SELECT = re.compile(r"\s*SELECT\b(?!.*(;|\bINTO\b))", re.I | re.S)
_CHANGE = re.compile(r"\s*(INSERT|UPDATE|DELETE)\b", re.I)
# These match a statement's tokens, each of which is followed by a space.
_WRITE = re.compile(
    r"(INSERT|UPDATE|DELETE|REPLACE|MERGE|CALL|DO|EXEC|EXECUTE|TRUNCATE|CREATE(?! TEMP)|ALTER|DROP|RENAME"
    r"|LOAD|REFRESH|COPY [^(].* FROM|(SELECT|WITH) .* INTO(?! @)"
    r"|(WITH|EXPLAIN (\( )?ANALYZE)\b.* (INSERT|DELETE|(?<!FOR )(?<!KEY )UPDATE)) "
)
_SELECTS_CALL = re.compile(rf"(?=SELECT|WITH).*\b(SELECT|FROM) (\S+ \. )?(?!{_READS})[\w?]+ \(")
# Matches the name of each called function, with its schema. A name after AS is skipped, because it is a type
# or an alias.
_CALLED = re.compile(rf"(?<!\S)(?<! AS )(?:PG_CATALOG \. )?(?!{_READS})(?P<name>(?:\S+ \. )?[\w?]+) \(")


def writes(statement: object, cursor: object, dialect: str, driver: object = None) -> bool | None:
    """Whether a cursor's statement has written; `None` if only a function inside it may have."""
    sql = _text(statement, driver)
    if _CHANGE.match(sql) and _has_rows(cursor, sql, dialect):
        return True
    calls = dialect != "sqlite" and _CALL.search(sql)
    if not calls and _SELECT.match(sql):
        return False
    words = "".join(f"{token} " for token in _tokens(sql, _TOKENS[dialect]))
    parts = list(filter(None, words.split("; ")))
    if len(parts) == 1 and words.startswith(("UPDATE ", "DELETE ")):
        return _has_rows(cursor, sql, dialect)
    for part in parts:
        called = _CALLED.finditer(part) if calls and _SELECTS_CALL.match(part) else ()
        if _WRITE.match(part) or any(call["name"] not in _CATALOGS[dialect] for call in called):
            return True
    return None if calls else False


def _has_rows(cursor: object, sql: str, dialect: str) -> bool:
    # SQLite counts the rows of RETURNING only as they are fetched.
    return bool(getattr(cursor, "rowcount", -1)) or (dialect == "sqlite" and "RETURNING" in sql.upper())
