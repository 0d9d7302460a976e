"""Finds statements that would end a transaction. Test cases are in clients/binding/statements.json."""

import re
from collections.abc import Iterator

from .._hosts import sql_text

_NO_BACKSLASH_ESCAPES = 512
_STRINGS = r"""'[^']*'|"[^"]*"|"""
_ESCAPED = r"'[^'\\]*(?:\\.[^'\\]*)*'|"
# PostgreSQL continues a string after a line break.
_E_STRING = r"e'[^'\\]*(?:(?:\\.|'(?:\s|--[^\n\r]*[\n\r])*')[^'\\]*)*'|"
# MySQL runs the text in /*! */.
_MYSQL = r"(?P<skip>(?:\#|--(?=\s))[^\n]*|/\*M?!\d*|\*/(?!\*)|/\*.*?\*/)|`[^`]*`|"
_TOKENS = {
    dialect: re.compile(rf"{quoted}[\w$]+|\S", re.S | re.I)
    for dialect, quoted in {
        "postgres": rf"(?P<skip>--[^\n\r]*)|/\*|{_E_STRING}{_STRINGS}(\$(?!\d)\w*\$).*?(?-i:\2)|",
        "mysql": _MYSQL + _ESCAPED + _ESCAPED.replace("'", '"'),
        "mysql without escapes": _MYSQL + _STRINGS,
        "sqlite": rf"(?P<skip>--[^\n]*|/\*.*?(?:\*/|\Z))|{_STRINGS}`[^`]*`|\[[^]]*]|",
    }.items()
}
_DELIMITERS = re.compile(r"/\*|\*/|\Z")
_PLAIN = re.compile(r"\s*(?:SELECT|INSERT|UPDATE|DELETE|WITH)\b", re.I)

# These match a statement's tokens, each of which is followed by a space.
_EVERYWHERE = r"COMMIT|ROLLBACK(?! (WORK |TRANSACTION )?TO )"
_ENDS = {
    "postgres": rf"{_EVERYWHERE}|END|ABORT|PREPARE TRANSACTION(?! AS | \()",
    "sqlite": rf"{_EVERYWHERE}|END",
    "mysql": rf"{_EVERYWHERE}|BEGIN(?= (WORK )?$)|START|LOCK|TRUNCATE|ALTER|RENAME|GRANT|REVOKE|FLUSH|CHECK"
    r"|OPTIMIZE|REPAIR|ANALYZE (\w+ )?TABLES?|(CREATE|DROP)(?! (OR REPLACE )?TEMPORARY | PREPARE )"
    r"|SET(?= (.* , )?(@ @ )?((SESSION|LOCAL) (\. )?)?AUTOCOMMIT (: )?= (?!(0|OFF|FALSE) (,|$)))",
}
# Matches the start of a function or trigger definition with a body. The body's own statements, and the END
# that closes it, do not end the transaction.
_BODY = re.compile(r"CREATE (.* BEGIN ATOMIC (?!END )|(TEMP\w* )?TRIGGER .* BEGIN )")


def ending(statement: object, dialect: str, driver: object = None) -> str | None:
    """Returns the first words of the first statement that would end the transaction."""
    sql = sql_text(statement, driver)
    if ";" not in sql and _PLAIN.match(sql):
        return None
    is_literal = dialect == "mysql" and getattr(driver, "server_status", 0) & _NO_BACKSLASH_ESCAPES
    tokens, in_body = _tokens(sql, _TOKENS["mysql without escapes" if is_literal else dialect]), False
    for words in "".join(f"{token} " for token in tokens).split("; "):
        if in_body:
            in_body = words != "END "
        elif found := re.match(f"({_ENDS[dialect]}) ", words):
            return found[1]
        else:
            in_body = bool(_BODY.match(words))
    return None


def _tokens(sql: str, pattern: re.Pattern[str]) -> Iterator[str]:
    """Yields words and signs in upper case, and `?` for quoted text."""
    position = depth = 0
    while found := (_DELIMITERS if depth else pattern).search(sql, position):
        token, position = found[0], found.end()
        if depth or (token == "/*" and not found["skip"]):
            # PostgreSQL's comments nest.
            depth += 1 if token == "/*" else -1
        elif not found["skip"]:
            yield "?" if token[-1] in "'\"`]$" else token.upper()
