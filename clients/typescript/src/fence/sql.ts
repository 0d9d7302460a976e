// Reads just enough of PostgreSQL's syntax to find the statements that end a transaction, and those that write.

/** A comment or its start, a string of each kind, a quoted name, a word, or any other character. */
const TOKEN =
  /--[^\n\r]*|\/\*|[eE]'[^'\\]*(?:(?:\\.|''|'[ \t\f]*[\n\r]\s*')[^'\\]*)*'|'[^']*'|"[^"]*"|(\$(?!\d)[\w\x80-\uffff]*\$).*?\1|[\w$\x80-\uffff]+|\S/gs;
/** Without `standard_conforming_strings`, a backslash escapes in every string. */
const ESCAPING_TOKEN = new RegExp(TOKEN.source.replace("[eE]", "[eE]?"), TOKEN.flags);
const ENDING = /^(commit|end|abort|rollback(?! (work |transaction )?to )|prepare transaction(?! as | \()) /;

/** Keywords and common built-in functions. Any other function may write. */
const READS =
  "(NOT|ALL|DISTINCT|LATERAL|CASE|EXISTS|CAST|COUNT|SUM|MIN|MAX|AVG|COALESCE|NULLIF|IF|IFNULL|GREATEST" +
  "|DATABASE|SCHEMA|SCHEMA_NAME|USER|SYS_CONTEXT|CONNECTION_ID|CONVERT|CONVERT_TZ" +
  "|GET_LOCK|RELEASE_LOCK|FOUND_ROWS|GROUP_CONCAT|UUID|UNIX_TIMESTAMP|UTC_TIMESTAMP" +
  "|LEAST|ABS|ROUND|FLOOR|CEIL|LOWER|UPPER|LENGTH|CONCAT|TRIM|SUBSTRING|NOW|DATE|EXTRACT|VERSION|RANDOM" +
  "|MD5|SHA\\d*|HASHTEXT|HASHTEXTEXTENDED|CRC32|ENCODE|DECODE|HEX|UNHEX|FORMAT|REPLACE" +
  "|LEFT|RIGHT|[LR]PAD|[BLR]TRIM|SUBSTR|SUBSTRING_INDEX|SPLIT_PART|POSITION|STRPOS|INSTR" +
  "|CONCAT_WS|CHAR_LENGTH|CEILING|TRUNC|MOD|POWER|SQRT|RAND|CARDINALITY|CURRVAL|LASTVAL" +
  "|AGE|TIMEZONE|YEAR|MONTH|DAY|CURDATE|SYSDATE|DATEDIFF|TIMESTAMPDIFF|FROM_UNIXTIME" +
  "|STATEMENT_TIMESTAMP|TRANSACTION_TIMESTAMP|UUIDV\\d|RANK|DENSE_RANK|LAG|LEAD|NTILE" +
  "|FIRST_VALUE|EVERY|STDDEV|VARIANCE" +
  "|SLEEP|UNNEST|ARRAY|NEXTVAL|SET_CONFIG|GENERATE_SERIES" +
  "|PG_\\w+|ST_\\w+|BIT_(AND|OR|XOR|COUNT|LENGTH)|BOOL_(AND|OR)|(STDDEV|VAR)_(POP|SAMP)" +
  "|ARRAY_(AGG|APPEND|CAT|DIMS|FILL|LENGTH|LOWER|NDIMS|POSITIONS?|PREPEND|REMOVE)" +
  "|ARRAY_(REPLACE|REVERSE|SAMPLE|SHUFFLE|SORT|TO_JSON|TO_STRING|TO_TSVECTOR|UPPER)" +
  "|CURRENT_(DATABASE|DATE|QUERY|ROLE|SCHEMAS?|SETTING|TIME|TIMESTAMP|USER)" +
  "|DATE_(ADD|BIN|FORMAT|PART|SUB|SUBTRACT|TRUNC)|CLOCK_TIMESTAMP|PERCENTILE_(CONT|DISC)" +
  "|GEN_(RANDOM_BYTES|RANDOM_UUID|SALT)|LAST_(DAY|INSERT_ID|VALUE)" +
  "|JSONB?_((ARRAY|OBJECT_?)?AGG|(BUILD_)?(ARRAY|OBJECT)|(ARRAY_)?(APPEND|INSERT|LENGTH))" +
  "|JSONB?_((ARRAY_ELEMENTS|EACH|EXTRACT_PATH)(_TEXT)?|(POPULATE|TO)_RECORD(SET)?)" +
  "|JSONB?_((PATH_)?(EXISTS|MATCH|QUERY)(_ALL|_ANY|_ARRAY|_FIRST)?|CONTAINS(_PATH)?)" +
  "|JSONB?_(DEPTH|EXTRACT|(OBJECT_)?KEYS|MERGE(_PATCH|_PRESERVE)?|OVERLAPS|PRETTY|REMOVE)" +
  "|JSONB?_(REPLACE|SEARCH|SET|STRIP_NULLS|TABLE|TYPE|TYPEOF|(UN)?QUOTE|VALID|VALUE)" +
  "|REGEXP_(COUNT|INSTR|LIKE|MATCH|MATCHES|REPLACE|SPLIT_TO_(ARRAY|TABLE)|SUBSTR)" +
  "|ROW_(COUNT|NUMBER|TO_JSON)|STRING_(AGG|TO_ARRAY|TO_TABLE)" +
  "|TO_(ASCII|BASE64|CHAR|DATE|DAYS|HEX|JSONB?|NUMBER|SECONDS|TIMESTAMP|TSQUERY|TSVECTOR)" +
  "|TO_REG(CLASS|NAMESPACE|PROC|PROCEDURE|ROLE|TYPE)|UUID_(GENERATE_V\\d|SHORT|TO_BIN)" +
  "|TXID_(CURRENT(_IF_ASSIGNED|_SNAPSHOT)?|SNAPSHOT_(XIP|XMAX|XMIN)|STATUS))\\b";
const WRITE = new RegExp(
  "^(INSERT|UPDATE|DELETE|REPLACE|MERGE|CALL|DO|EXECUTE|TRUNCATE|CREATE(?! TEMP)|ALTER|DROP|LOAD" +
    "|REFRESH|COPY [^(].* FROM|(SELECT|WITH) .* INTO(?! @)|(WITH|EXPLAIN (\\( )?ANALYZE)\\b.* (INSERT" +
    "|DELETE|(?<!FOR |KEY )UPDATE)) " +
    `|^(?=SELECT|WITH).*\\b(SELECT|FROM) (\\S+ \\. )?(?!${READS})[\\w?]+ \\(`,
  "i",
);

/** Whether a query with this row count has written. The cases are in clients/binding/losses.json. */
export function isWrite(sql: string, rows: number): boolean {
  if (rows !== 0 && /^\s*(insert|update|delete)\b/i.test(sql)) return true;
  const words = Array.from(tokensOf(sql, TOKEN), (token) => (/['"$]$/.test(token) ? "? " : `${token} `)).join(
    "",
  );
  const statements = words.split("; ").filter(Boolean);
  if (rows === 0 && statements.length === 1 && /^(update|delete) /.test(words)) return false;
  return statements.some((statement) => WRITE.test(statement));
}

/** Whether one of these statements would end the transaction. Savepoints do not. */
export function endsTransaction(sql: string, hasStandardStrings = true): boolean {
  if (!/commit|end|abort|rollback|prepare/i.test(sql)) return false;
  let [start, previous, isInBody] = [[] as string[], "", false];
  for (const token of tokensOf(`${sql}\n;`, hasStandardStrings ? TOKEN : ESCAPING_TOKEN)) {
    // A function's body has statements of its own, and then END.
    if (previous === "begin" && token === "atomic" && start[0] === "create") [start, isInBody] = [[], true];
    else if (token === ";") {
      if (isInBody) isInBody = start[0] !== "end";
      else if (ENDING.test(`${start.join(" ")} `)) return true;
      start = [];
    } else if (start.length < 3) start.push(token);
    previous = token;
  }
  return false;
}

function* tokensOf(sql: string, pattern: RegExp): Generator<string> {
  const [tokens, delimiters] = [new RegExp(pattern), /\/\*|\*\/|$/g];
  for (let token; (token = tokens.exec(sql)?.[0]);) {
    if (token === "/*") {
      delimiters.lastIndex = tokens.lastIndex;
      // Comments nest.
      for (let depth = 1; depth > 0;) depth += delimiters.exec(sql)?.[0] === "/*" ? 1 : -1;
      tokens.lastIndex = delimiters.lastIndex;
    } else if (!token.startsWith("--")) yield token.toLowerCase();
  }
}
