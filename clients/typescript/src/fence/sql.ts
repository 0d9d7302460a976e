// Reads just enough of PostgreSQL's syntax to find the statements that end a transaction, use savepoints, or only read.
// It follows the scanner in clients/binding/src/statements.

import { FUNCTIONS, INFIX, OF_POSTGRES, RESERVED } from "./postgres.js";

/**
 * Matches one SQL token: a line comment, the start of a block comment, a string of any kind, a quoted name, a word, or any other
 * character.
 */
const TOKEN =
  /--[^\n\r]*|\/\*|[eE]'[^'\\]*(?:(?:\\.|''|'[ \t\f]*[\n\r]\s*')[^'\\]*)*'|'[^']*'|"[^"]*"|(\$(?!\d)[\w\x80-\uffff]*\$).*?\1|[\w$\x80-\uffff]+|\S/gs;
/** Without `standard_conforming_strings`, a backslash escapes in every string. */
const ESCAPING_TOKEN = new RegExp(TOKEN.source.replace("[eE]", "[eE]?"), TOKEN.flags);
const ENDING = /^(commit|end|abort|rollback(?! (work |transaction )?to )|prepare transaction(?! as | \()) /;

const WORD = /^([a-z_\x80-\uffff][^']*$|".)/;
const SIGN = /^[^\w)\]\x80-\uffff]$/;

const among = (words: string) => Set.prototype.has.bind(new Set(words.toLowerCase().split(" ")));
const [isReserved, isInfix, isBuiltIn] = [
  among(RESERVED),
  among(INFIX),
  among(`${FUNCTIONS} ${OF_POSTGRES}`),
];
const isQuery = among("select with values table set declare");
const isRead = among("explain show reset fetch move close begin start");
const isCall = among("call do execute prepare lock");
const isExplainable = among("select with values table insert update delete merge create execute");
const precedesName = among(". : as for key");
const precedesDeclaration = among("as with recursive");
const precedesOperand = among(`${RESERVED} join by like ilike`);

/** A statement with a `doubt` calls a function or procedure that may write. */
export type Statement =
  | { verb: "read" | "doubt" | "write"; savepoint?: undefined }
  | { verb: "savepoint" | "release" | "rollback"; savepoint: string };

/** Says what each statement does. One of an unknown kind counts as a write. */
export function statementsOf(sql: string, hasStandardStrings = true): Statement[] {
  if (/^\s*(insert|update|delete)\b/i.test(sql) && !/savepoint|release|rollback/i.test(sql))
    return [{ verb: "write" }];
  const statements: Statement[] = [];
  let tokens: string[] = [];
  for (const token of tokensOf(sql, hasStandardStrings ? TOKEN : ESCAPING_TOKEN)) {
    if (token !== ";") tokens.push(token);
    else if (tokens.length > 0) {
      statements.push(describe(tokens));
      tokens = [];
    }
  }
  return tokens.length > 0 ? [...statements, describe(tokens)] : statements;
}

function describe(tokens: string[]): Statement {
  const [verb = ""] = tokens;
  if (verb === "savepoint" || verb === "release" || verb === "rollback") {
    const name = tokens.slice(verb === "rollback" ? tokens.indexOf("to") + 1 : 1);
    if (name.length > 1 && name[0] === "savepoint") name.shift();
    return { verb, savepoint: name.join("").replaceAll('"', "") };
  }
  if (verb === "explain" && tokens.some((token) => /^analy[sz]e$/.test(token))) {
    const inner = tokens.findIndex(isExplainable);
    return inner < 0 ? { verb: "write" } : describe(tokens.slice(inner));
  }
  if (verb === "(" || isQuery(verb) || (verb === "copy" && tokens[1] === "("))
    return { verb: effectOfQuery(verb === "copy" ? tokens.slice(1) : tokens) };
  if (verb === "copy") return { verb: tokens.includes("from") ? "write" : "read" };
  return { verb: isRead(verb) ? "read" : isCall(verb) ? "doubt" : "write" };
}

function effectOfQuery(tokens: string[]): "read" | "doubt" | "write" {
  let hasDoubt = false;
  for (const [at, token] of tokens.entries()) {
    // Like a write, a notification is lost in a rollback.
    if (token === "(" && tokens[at - 1] === "pg_notify") return "write";
    if (token === "(") hasDoubt ||= mayWrite(tokens[at - 3], tokens[at - 2], tokens[at - 1]);
    else if (token === "into" || token === "update" || token === "delete") {
      if (!precedesName(tokens[at - 1]) && WORD.test(tokens[at + 1] ?? "")) return "write";
    }
  }
  return hasDoubt ? "doubt" : "read";
}

/** Whether a parenthesis that follows these three tokens calls a function that may write. */
function mayWrite(earlier = "", previous = "", word = ""): boolean {
  if (!WORD.test(word)) return false;
  if (previous === ".") return !(earlier === "pg_catalog" && isBuiltIn(word));
  if (isReserved(word) || isBuiltIn(word) || precedesDeclaration(previous) || earlier + previous === "::")
    return false;
  if (previous === "not" && (word === "like" || word === "ilike")) return false;
  // At the start of an expression, such a keyword is the name of a function.
  return !isInfix(word) || SIGN.test(previous) || precedesOperand(previous);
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

/** The tokens without comments. All but quoted names are in lower case. */
function* tokensOf(sql: string, pattern: RegExp): Generator<string> {
  const [tokens, delimiters] = [new RegExp(pattern), /\/\*|\*\/|$/g];
  for (let token; (token = tokens.exec(sql)?.[0]);) {
    if (token === "/*") {
      delimiters.lastIndex = tokens.lastIndex;
      // Comments nest.
      for (let depth = 1; depth > 0;) depth += delimiters.exec(sql)?.[0] === "/*" ? 1 : -1;
      tokens.lastIndex = delimiters.lastIndex;
    } else if (!token.startsWith("--")) yield token.startsWith('"') ? token : token.toLowerCase();
  }
}
