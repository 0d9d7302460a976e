// Reads just enough of PostgreSQL's syntax to find the statements that end a transaction, and those that write.

import { FUNCTIONS } from "./functions.js";

/**
 * Matches one SQL token: a line comment, the start of a block comment, a string of any kind, a quoted name, a word, or any other
 * character.
 */
const TOKEN =
  /--[^\n\r]*|\/\*|[eE]'[^'\\]*(?:(?:\\.|''|'[ \t\f]*[\n\r]\s*')[^'\\]*)*'|'[^']*'|"[^"]*"|(\$(?!\d)[\w\x80-\uffff]*\$).*?\1|[\w$\x80-\uffff]+|\S/gs;
/** Without `standard_conforming_strings`, a backslash escapes in every string. */
const ESCAPING_TOKEN = new RegExp(TOKEN.source.replace("[eE]", "[eE]?"), TOKEN.flags);
const ENDING = /^(commit|end|abort|rollback(?! (work |transaction )?to )|prepare transaction(?! as | \()) /;

const READS = `(?:${FUNCTIONS.READS.replaceAll(" ", "|")})\\b`;
const CATALOG = new Set(FUNCTIONS.POSTGRES.toLowerCase().split(" "));
const WRITE = new RegExp(
  "^(INSERT|UPDATE|DELETE|REPLACE|MERGE|CALL|DO|EXECUTE|TRUNCATE|CREATE(?! TEMP)|ALTER|DROP|LOAD" +
    "|REFRESH|COPY [^(].* FROM|(SELECT|WITH) .* INTO(?! @)|(WITH|EXPLAIN (\\( )?ANALYZE)\\b.* (INSERT" +
    "|DELETE|(?<!FOR |KEY )UPDATE)) ",
  "i",
);
const SELECTS_CALL = new RegExp(
  `^(?=SELECT|WITH).*\\b(SELECT|FROM) (\\S+ \\. )?(?!${READS})[\\w?]+ \\(`,
  "i",
);
/** Matches the name of each called function, with its schema. A name after AS is skipped, because it is a type or an alias. */
const CALLED = new RegExp(
  `(?<!\\S| AS )(?:PG_CATALOG \\. )?(?!${READS})(?<name>(?:\\S+ \\. )?[\\w?]+) \\(`,
  "gi",
);

/** Whether a query with this row count has written. The cases are in clients/binding/losses.json. */
export function isWrite(sql: string, rows: number): boolean {
  if (rows !== 0 && /^\s*(insert|update|delete)\b/i.test(sql)) return true;
  const words = Array.from(tokensOf(sql, TOKEN), (token) => (/['"$]$/.test(token) ? "? " : `${token} `)).join(
    "",
  );
  const statements = words.split("; ").filter(Boolean);
  if (rows === 0 && statements.length === 1 && /^(update|delete) /.test(words)) return false;
  const callsUnknown = (part: string) =>
    [...part.matchAll(CALLED)].some(({ groups }) => !CATALOG.has(groups?.name ?? ""));
  return statements.some((part) => WRITE.test(part) || (SELECTS_CALL.test(part) && callsUnknown(part)));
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
