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
    r"|FIRST_VALUE|EVERY|STDDEV|VARIANCE"
    r"|PG_\w+|ST_\w+|BIT_(AND|OR|XOR|COUNT|LENGTH)|BOOL_(AND|OR)|(STDDEV|VAR)_(POP|SAMP)"
    r"|ARRAY_(AGG|APPEND|CAT|DIMS|FILL|LENGTH|LOWER|NDIMS|POSITIONS?|PREPEND|REMOVE)"
    r"|ARRAY_(REPLACE|REVERSE|SAMPLE|SHUFFLE|SORT|TO_JSON|TO_STRING|TO_TSVECTOR|UPPER)"
    r"|CURRENT_(DATABASE|DATE|QUERY|ROLE|SCHEMAS?|SETTING|TIME|TIMESTAMP|USER)"
    r"|DATE_(ADD|BIN|FORMAT|PART|SUB|SUBTRACT|TRUNC)|CLOCK_TIMESTAMP|PERCENTILE_(CONT|DISC)"
    r"|GEN_(RANDOM_BYTES|RANDOM_UUID|SALT)|LAST_(DAY|INSERT_ID|VALUE)"
    r"|JSONB?_((ARRAY|OBJECT_?)?AGG|(BUILD_)?(ARRAY|OBJECT)|(ARRAY_)?(APPEND|INSERT|LENGTH))"
    r"|JSONB?_((ARRAY_ELEMENTS|EACH|EXTRACT_PATH)(_TEXT)?|(POPULATE|TO)_RECORD(SET)?)"
    r"|JSONB?_((PATH_)?(EXISTS|MATCH|QUERY)(_ALL|_ANY|_ARRAY|_FIRST)?|CONTAINS(_PATH)?)"
    r"|JSONB?_(DEPTH|EXTRACT|(OBJECT_)?KEYS|MERGE(_PATCH|_PRESERVE)?|OVERLAPS|PRETTY|REMOVE)"
    r"|JSONB?_(REPLACE|SEARCH|SET|STRIP_NULLS|TABLE|TYPE|TYPEOF|(UN)?QUOTE|VALID|VALUE)"
    r"|REGEXP_(COUNT|INSTR|LIKE|MATCH|MATCHES|REPLACE|SPLIT_TO_(ARRAY|TABLE)|SUBSTR)"
    r"|ROW_(COUNT|NUMBER|TO_JSON)|STRING_(AGG|TO_ARRAY|TO_TABLE)"
    r"|TO_(ASCII|BASE64|CHAR|DATE|DAYS|HEX|JSONB?|NUMBER|SECONDS|TIMESTAMP|TSQUERY|TSVECTOR)"
    r"|TO_REG(CLASS|NAMESPACE|PROC|PROCEDURE|ROLE|TYPE)|UUID_(GENERATE_V\d|SHORT|TO_BIN)"
    r"|TXID_(CURRENT(_IF_ASSIGNED|_SNAPSHOT)?|SNAPSHOT_(XIP|XMAX|XMIN)|STATUS))\b"
)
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
