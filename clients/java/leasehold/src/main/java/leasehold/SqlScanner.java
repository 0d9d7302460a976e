package leasehold;

import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Finds SQL statements that end a transaction. Its test cases are in
 * clients/binding/statements.json.
 */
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
              + "\\s*:?=\\s*+(?!(0|OFF|FALSE)\\s*(,|$)))");
  private static final Pattern QUOTED_OFF = Pattern.compile("(?i)(['\"`])OFF\\1");

  /** A definition whose body continues after the next semicolon, up to an END. */
  private static final Pattern POSTGRES_BODY =
      Pattern.compile("(?is)CREATE\\b.*\\bBEGIN\\s+ATOMIC\\b(?!\\s+END$)");

  private static final Pattern SQLITE_BODY =
      Pattern.compile("(?i)CREATE\\s+(TEMP\\w*\\s+)?TRIGGER\\b");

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

  /**
   * The text with a space for each comment, and one apostrophe for each quoted token but MySQL's
   * 'OFF'.
   */
  private String code() {
    var code = new StringBuilder();
    // PostgreSQL continues an E'...' string in an adjacent plain one.
    boolean isEscapeString = false;
    while (position < sql.length()) {
      char next = sql.charAt(position);
      if (skipComment(next)) {
        code.append(' ');
      } else if (isMysql && skip(QUOTED_OFF)) {
        code.append(" OFF ");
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

  /**
   * Skips a quoted string or identifier. A doubled quote inside it needs no special case, because
   * it reads as two adjacent tokens.
   */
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
