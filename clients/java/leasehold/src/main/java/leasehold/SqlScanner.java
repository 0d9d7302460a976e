package leasehold;

import java.util.Arrays;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Finds statements that end a transaction, or that write. clients/binding has its cases. */
final class SqlScanner {
  private static final Pattern DOLLAR_TAG = Pattern.compile("\\$(?!\\d)[\\w\\P{ASCII}]*+\\$");
  private static final Pattern WORD = Pattern.compile("[\\w$\\P{ASCII}]++");
  private static final Pattern LINE_COMMENT = Pattern.compile("--[^\n]*+");
  private static final Pattern POSTGRES_LINE_COMMENT = Pattern.compile("--[^\r\n]*+");

  /** MySQL executes the contents of a comment that starts with an exclamation mark. */
  private static final Pattern MYSQL_IGNORED =
      Pattern.compile("(#|--(?![^\\x00-\\x20]))[^\n]*+|/\\*M?!\\d*+|\\*/(?!\\*)");

  private static final String ENDS = "COMMIT\\b|ROLLBACK\\b(?!.*\\bTO\\b)";
  private static final Pattern END =
      Pattern.compile("(?is)" + ENDS + "|(END|ABORT)\\b|PREPARE\\s+TRANSACTION\\s*(E|U&)?'");
  private static final Pattern MYSQL_END =
      Pattern.compile(
          "(?is)(?!\\w+\\s*:)("
              + ENDS
              + "|BEGIN(\\s+WORK)?$"
              + "|(START|ALTER|RENAME|TRUNCATE|LOCK|GRANT|REVOKE|OPTIMIZE|CHECK|REPAIR|FLUSH)\\b"
              + "|ANALYZE\\s+(\\w+\\s+)?TABLES?\\b"
              + "|(CREATE|DROP)\\b(?!\\s+(OR\\s+REPLACE\\s+)?(TEMPORARY|PREPARE)\\b)"
              + "|SET\\b(.*,)?\\s*+(@@)?((SESSION|LOCAL)[.\\s]+)?AUTOCOMMIT"
              + "\\s*:?=\\s*(1|ON|TRUE|DEFAULT)\\b)");

  /** A definition whose body continues after the next semicolon, up to an END. */
  private static final Pattern POSTGRES_BODY =
      Pattern.compile("(?is)CREATE\\b.*\\bBEGIN\\s+ATOMIC\\b(?!\\s+END$)");

  private static final Pattern SQLITE_BODY =
      Pattern.compile("(?i)CREATE\\s+(TEMP\\w*\\s+)?TRIGGER\\b");

  /** Keywords and common built-in functions. Any other function may write. */
  private static final String READS =
      "(NOT|ALL|DISTINCT|LATERAL|CASE|EXISTS|CAST|COUNT|SUM|MIN|MAX|AVG|COALESCE|NULLIF"
          + "|DATABASE|SCHEMA|SCHEMA_NAME|USER|SYS_CONTEXT|CONNECTION_ID|CONVERT|CONVERT_TZ"
          + "|GET_LOCK|RELEASE_LOCK|FOUND_ROWS|GROUP_CONCAT|UUID|UNIX_TIMESTAMP|UTC_TIMESTAMP"
          + "|IF|IFNULL|GREATEST|LEAST|ABS|ROUND|FLOOR|CEIL|LOWER|UPPER|LENGTH|CONCAT|TRIM"
          + "|SUBSTRING|NOW|DATE|EXTRACT|VERSION|RANDOM|SLEEP|UNNEST|ARRAY|NEXTVAL|SET_CONFIG"
          + "|MD5|SHA\\d*|HASHTEXT|HASHTEXTEXTENDED|CRC32|ENCODE|DECODE|HEX|UNHEX|FORMAT|REPLACE"
          + "|LEFT|RIGHT|[LR]PAD|[BLR]TRIM|SUBSTR|SUBSTRING_INDEX|SPLIT_PART|POSITION|STRPOS|INSTR"
          + "|CONCAT_WS|CHAR_LENGTH|CEILING|TRUNC|MOD|POWER|SQRT|RAND|CARDINALITY|CURRVAL|LASTVAL"
          + "|AGE|TIMEZONE|YEAR|MONTH|DAY|CURDATE|SYSDATE|DATEDIFF|TIMESTAMPDIFF|FROM_UNIXTIME"
          + "|STATEMENT_TIMESTAMP|TRANSACTION_TIMESTAMP|UUIDV\\d|RANK|DENSE_RANK|LAG|LEAD|NTILE"
          + "|FIRST_VALUE|EVERY|STDDEV|VARIANCE|GENERATE_SERIES"
          + "|PG_\\w+|ST_\\w+|BIT_(AND|OR|XOR|COUNT|LENGTH)|BOOL_(AND|OR)|(STDDEV|VAR)_(POP|SAMP)"
          + "|ARRAY_(AGG|APPEND|CAT|DIMS|FILL|LENGTH|LOWER|NDIMS|POSITIONS?|PREPEND|REMOVE)"
          + "|ARRAY_(REPLACE|REVERSE|SAMPLE|SHUFFLE|SORT|TO_JSON|TO_STRING|TO_TSVECTOR|UPPER)"
          + "|CURRENT_(DATABASE|DATE|QUERY|ROLE|SCHEMAS?|SETTING|TIME|TIMESTAMP|USER)"
          + "|DATE_(ADD|BIN|FORMAT|PART|SUB|SUBTRACT|TRUNC)|CLOCK_TIMESTAMP|PERCENTILE_(CONT|DISC)"
          + "|GEN_(RANDOM_BYTES|RANDOM_UUID|SALT)|LAST_(DAY|INSERT_ID|VALUE)"
          + "|JSONB?_((ARRAY|OBJECT_?)?AGG|(BUILD_)?(ARRAY|OBJECT)|(ARRAY_)?(APPEND|INSERT|LENGTH))"
          + "|JSONB?_((ARRAY_ELEMENTS|EACH|EXTRACT_PATH)(_TEXT)?|(POPULATE|TO)_RECORD(SET)?)"
          + "|JSONB?_((PATH_)?(EXISTS|MATCH|QUERY)(_ALL|_ANY|_ARRAY|_FIRST)?|CONTAINS(_PATH)?)"
          + "|JSONB?_(DEPTH|EXTRACT|(OBJECT_)?KEYS|MERGE(_PATCH|_PRESERVE)?|OVERLAPS|PRETTY|REMOVE)"
          + "|JSONB?_(REPLACE|SEARCH|SET|STRIP_NULLS|TABLE|TYPE|TYPEOF|(UN)?QUOTE|VALID|VALUE)"
          + "|REGEXP_(COUNT|INSTR|LIKE|MATCH|MATCHES|REPLACE|SPLIT_TO_(ARRAY|TABLE)|SUBSTR)"
          + "|ROW_(COUNT|NUMBER|TO_JSON)|STRING_(AGG|TO_ARRAY|TO_TABLE)"
          + "|TO_(ASCII|BASE64|CHAR|DATE|DAYS|HEX|JSONB?|NUMBER|SECONDS|TIMESTAMP|TSQUERY|TSVECTOR)"
          + "|TO_REG(CLASS|NAMESPACE|PROC|PROCEDURE|ROLE|TYPE)|UUID_(GENERATE_V\\d|SHORT|TO_BIN)"
          + "|TXID_(CURRENT(_IF_ASSIGNED|_SNAPSHOT)?|SNAPSHOT_(XIP|XMAX|XMIN)|STATUS))\\b";

  private static final Pattern WRITE =
      Pattern.compile(
          "(?i)\\{|(INSERT|UPDATE|DELETE|REPLACE|MERGE|CALL|DO|EXECUTE|TRUNCATE"
              + "|CREATE(?! TEMP)|ALTER|DROP|LOAD|REFRESH|COPY [^(].* FROM|(SELECT"
              + "|WITH) .* INTO(?! @)|(WITH|EXPLAIN (\\( )?ANALYZE)\\b.* (INSERT|DELETE"
              + "|(?<!FOR |KEY )UPDATE)) "
              + "|(?=SELECT|WITH).*\\b(SELECT|FROM) (\\S+ \\. )?(?!"
              + READS
              + ")[\\w']+ \\(");

  private final String sql;
  private final boolean isPostgres;
  private final boolean isMysql;
  private final boolean hasEscapes;
  private final Matcher matcher;
  private int position;

  /** With {@code hasEscapes}, a backslash escapes the next character in a plain string. */
  SqlScanner(String sql, String dialect, boolean hasEscapes) {
    this.sql = sql;
    this.hasEscapes = hasEscapes;
    isPostgres = dialect.equals("postgres");
    isMysql = dialect.equals("mysql");
    matcher = WORD.matcher(sql);
  }

  boolean endsTransaction() {
    boolean isInBody = false;
    for (String part : code().split(";")) {
      String statement = part.strip();
      if (isInBody) {
        isInBody = !statement.equalsIgnoreCase("END");
      } else if ((isMysql ? MYSQL_END : END).matcher(statement).lookingAt()) {
        return true;
      } else {
        isInBody = (isPostgres ? POSTGRES_BODY : SQLITE_BODY).matcher(statement).lookingAt();
      }
    }
    return false;
  }

  /** Whether it has written, given its row count or -1. */
  boolean isWrite(long rows) {
    String[] statements = code().replaceAll("\\s*+(\\w+|\\S)\\s*", "$1 ").split("; ");
    if (rows == 0 && statements.length == 1 && statements[0].matches("(?i)(UPDATE|DELETE) .*")) {
      return false;
    }
    return Arrays.stream(statements).anyMatch(words -> WRITE.matcher(words).lookingAt());
  }

  /** The text with a space for each comment, and one apostrophe for each quoted token. */
  private String code() {
    var code = new StringBuilder();
    // PostgreSQL continues an E'...' string in an adjacent plain one.
    boolean isEscapeString = false;
    while (position < sql.length()) {
      char next = sql.charAt(position);
      if (skipComment(next)) {
        code.append(' ');
      } else if (next == '\'' || next == '"' || next == '`' && !isPostgres) {
        skipQuoted(
            next,
            next == '\'' ? hasEscapes || isEscapeString : next == '"' && isMysql && hasEscapes);
        code.append('\'');
      } else if (next == '[' && !isPostgres && !isMysql) {
        skipQuoted(']', false);
        code.append('\'');
      } else if (next == '$' && isPostgres && skip(DOLLAR_TAG)) {
        int end = sql.indexOf(matcher.group(), position);
        position = end < 0 ? sql.length() : end + matcher.group().length();
        code.append('\'');
      } else if (skip(WORD)) {
        code.append(matcher.group());
        isEscapeString =
            isPostgres && matcher.group().equalsIgnoreCase("E") && sql.startsWith("'", position);
      } else {
        code.append(next);
        position++;
        isEscapeString &= Character.isWhitespace(next);
      }
    }
    return code.toString();
  }

  private boolean skipComment(char next) {
    if ("-#/*".indexOf(next) >= 0
        && skip(isMysql ? MYSQL_IGNORED : isPostgres ? POSTGRES_LINE_COMMENT : LINE_COMMENT)) {
      return true;
    }
    if (!skip("/*")) {
      return false;
    }
    for (int depth = 1; depth > 0 && position < sql.length(); ) {
      if (skip("*/")) {
        depth--;
      } else if (isPostgres && skip("/*")) {
        depth++;
      } else {
        position++;
      }
    }
    return true;
  }

  /** A doubled quote reads as two adjacent tokens. */
  private void skipQuoted(char end, boolean escapes) {
    position++;
    while (position < sql.length() && sql.charAt(position) != end) {
      position += escapes && sql.charAt(position) == '\\' ? 2 : 1;
    }
    position++;
  }

  private boolean skip(String text) {
    boolean isNext = sql.startsWith(text, position);
    position += isNext ? text.length() : 0;
    return isNext;
  }

  private boolean skip(Pattern token) {
    boolean isNext = matcher.usePattern(token).region(position, sql.length()).lookingAt();
    position = isNext ? matcher.end() : position;
    return isNext;
  }
}
