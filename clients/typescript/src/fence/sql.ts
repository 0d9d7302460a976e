// Reads just enough of PostgreSQL's syntax to find the statements that end a transaction, use savepoints, or only read.

/**
 * Matches one SQL token: a line comment, the start of a block comment, a string of any kind, a quoted name, a word, or any other
 * character.
 */
const TOKEN =
  /--[^\n\r]*|\/\*|[eE]'[^'\\]*(?:(?:\\.|''|'[ \t\f]*[\n\r]\s*')[^'\\]*)*'|'[^']*'|"[^"]*"|(\$(?!\d)[\w\x80-\uffff]*\$).*?\1|[\w$\x80-\uffff]+|\S/gs;
/** Without `standard_conforming_strings`, a backslash escapes in every string. */
const ESCAPING_TOKEN = new RegExp(TOKEN.source.replace("[eE]", "[eE]?"), TOKEN.flags);
const ENDING = /^(commit|end|abort|rollback(?! (work |transaction )?to )|prepare transaction(?! as | \()) /;

/** The words before a parenthesis that cannot be the name of a function that writes. */
const HARMLESS =
  "select|from|join|on|using|where|and|or|not|in|any|all|exists|as|values|over|count|sum|min|max|avg|coalesce";
const WRITE = new RegExp(
  `(^|; )(?!select |with |show |; |$)| (insert|update|delete|merge|into) | (?!(${HARMLESS}) )\\S*[\\w"\\x80-\\uffff] \\(`,
);
const SAVEPOINT =
  /(?<=^|; )(savepoint|release|rollback(?: work| transaction)? to)(?: savepoint)? "?([^"; ]+)/g;

/** Whether these statements may change data. A doubt counts as a write, which only keeps a lock for longer. */
export function mayWrite(sql: string): boolean {
  return /^\s*(insert|update|delete)\b/i.test(sql) || WRITE.test(wordsOf(sql));
}

/** The statements that set a savepoint, release one or roll back to one. */
export function savepointsIn(sql: string): { verb: string; name: string }[] {
  if (!/savepoint|release|rollback/i.test(sql)) return [];
  return Array.from(wordsOf(sql).matchAll(SAVEPOINT), ([, verb = "", name = ""]) => ({ verb, name }));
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

/** The tokens without the contents of strings, each followed by a space. */
function wordsOf(sql: string): string {
  return Array.from(tokensOf(sql, TOKEN), (token) => (/^(e?'|\$\D)/.test(token) ? "? " : `${token} `)).join(
    "",
  );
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
