// Reads a user's text file, by the same rules as the Rust crates.

import { closeSync, openSync, readSync } from "node:fs";

const BYTES_MAX = 1 << 20;

/** Shared by all reads, because the bearer token's file is read for each request. */
let buffer: Buffer | undefined;

/** Reads up to 1 MiB of UTF-8, or of UTF-16 with a byte order mark. It throws for more, and for an invalid byte. */
export function readText(path: string): string {
  buffer ??= Buffer.allocUnsafeSlow(BYTES_MAX + 1);
  const file = openSync(path, "r");
  let length = 0;
  try {
    for (let count = 1; count > 0 && length <= BYTES_MAX; length += count)
      count = readSync(file, buffer, length, buffer.length - length, null);
  } finally {
    closeSync(file);
  }
  if (length > BYTES_MAX) throw new Error("it is larger than the limit of 1 MiB; check the path");
  const bytes = buffer.subarray(0, length);
  const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
  let text: string;
  try {
    text = new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch (cause) {
    throw new Error(`it is not valid ${encoding.toUpperCase()}; save the file as UTF-8`, { cause });
  }
  if (text.includes("\0")) throw new Error("it has a NUL byte; save the file as UTF-8");
  return text;
}
