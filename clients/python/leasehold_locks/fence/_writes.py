"""Finds statements that write. The cases are in clients/binding/losses.json."""

import re

from ._statements import _TOKENS, _text, _tokens

# Keywords and common built-in functions. Any other function may write.
_READS = (
    r"(?:SELECT|FROM|WHERE|AND|OR|NOT|IN|ON|AS|BY|JOIN|USING|OVER|FILTER|ANY|ALL|DISTINCT|LATERAL|CASE"
    r"|DATABASE|SCHEMA|SCHEMA_NAME|USER|SYS_CONTEXT|CONNECTION_ID|CONVERT|CONVERT_TZ"
    r"|GET_LOCK|RELEASE_LOCK|FOUND_ROWS|GROUP_CONCAT|UUID|UNIX_TIMESTAMP|UTC_TIMESTAMP"
    r"|EXISTS|CAST|COUNT|SUM|MIN|MAX|AVG|COALESCE|NULLIF|IF|IFNULL|GREATEST|LEAST|ABS|ROUND|FLOOR|CEIL|LOWER"
    r"|UPPER|LENGTH|CONCAT|TRIM|SUBSTRING|NOW|DATE|EXTRACT|VERSION|RANDOM|SLEEP|UNNEST|ARRAY|NEXTVAL|SET_CONFIG"
    r"|WHEN|THEN|GENERATE_SERIES"
    r"|MD5|SHA\d*|HASHTEXT|HASHTEXTEXTENDED|CRC32|ENCODE|DECODE|HEX|UNHEX|FORMAT|REPLACE"
    r"|LEFT|RIGHT|[LR]PAD|[BLR]TRIM|SUBSTR|SUBSTRING_INDEX|SPLIT_PART|POSITION|STRPOS|INSTR"
    r"|CONCAT_WS|CHAR_LENGTH|CEILING|TRUNC|MOD|POWER|SQRT|RAND|CARDINALITY|CURRVAL|LASTVAL"
    r"|AGE|TIMEZONE|YEAR|MONTH|DAY|CURDATE|SYSDATE|DATEDIFF|TIMESTAMPDIFF|FROM_UNIXTIME"
    r"|STATEMENT_TIMESTAMP|TRANSACTION_TIMESTAMP|UUIDV\d|RANK|DENSE_RANK|LAG|LEAD|NTILE"
    r"|FIRST_VALUE|EVERY|STDDEV|VARIANCE|(?:REGEXP|STDDEV|VAR|PERCENTILE|BIT|UUID)_\w+"
    r"|(?:PG|ST|TO|JSONB?|ARRAY|STRING|BOOL|ROW|DATE|CLOCK|CURRENT|LAST|GEN|TXID)_\w+)\b"
)
_CALL = re.compile(rf"""\b(?!{_READS})\w+["`]?\s*\(""", re.I)
_SELECT = re.compile(r"\s*SELECT\b(?!.*(;|\bINTO\b))", re.I | re.S)
_CHANGE = re.compile(r"\s*(INSERT|UPDATE|DELETE)\b", re.I)
# These match a statement's tokens, each of which is followed by a space.
_WRITE = re.compile(
    r"(INSERT|UPDATE|DELETE|REPLACE|MERGE|CALL|DO|EXEC|EXECUTE|TRUNCATE|CREATE(?! TEMP)|ALTER|DROP|RENAME"
    r"|LOAD|REFRESH|COPY [^(].* FROM|(SELECT|WITH) .* INTO(?! @)"
    r"|(WITH|EXPLAIN (\( )?ANALYZE)\b.* (INSERT|DELETE|(?<!FOR )(?<!KEY )UPDATE)) "
)
_SELECTS_CALL = re.compile(rf"(?=SELECT|WITH).*\b(SELECT|FROM) (\S+ \. )?(?!{_READS})[\w?]+ \(")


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
    if any(_WRITE.match(part) or (calls and _SELECTS_CALL.match(part)) for part in parts):
        return True
    return None if calls else False


def _has_rows(cursor: object, sql: str, dialect: str) -> bool:
    # SQLite counts the rows of RETURNING only as they are fetched.
    return bool(getattr(cursor, "rowcount", -1)) or (dialect == "sqlite" and "RETURNING" in sql.upper())
