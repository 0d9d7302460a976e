// Reads one HTTP/1.1 response, as RFC 9112 frames it.

/** The largest response. It is enough for a lock with a full queue and the longest labels. */
const BYTES_MAX = 32 << 20;
const LINE_BYTES_MAX = 64 << 10;

/** The `code` of the error for data that is not a valid HTTP response. */
export const MALFORMED = "ERR_MALFORMED_RESPONSE";

export class ResponseReader {
  status = 0;
  /** The status line and the headers, in lower case. */
  #head = "";
  #next: "head" | "body" | "chunk-size" | "chunk" | "chunk-end" | "trailer" | "nothing" = "head";
  /** What is left of the body or the chunk. It is infinite if the end of the connection ends the body. */
  #bytesLeft = 0;
  #bytes = 0;
  #unread: Buffer = Buffer.alloc(0);
  readonly #body: Buffer[] = [];

  get endsWithConnection(): boolean {
    return this.#bytesLeft === Infinity;
  }

  /** Whether the connection can take another request. Surplus bytes would be mistaken for its response. */
  get allowsReuse(): boolean {
    const isPersistent = this.#head.startsWith("http/1.1") && !this.header("connection")?.includes("close");
    return isPersistent && this.#next === "nothing" && this.#unread.length === 0;
  }

  get text(): string {
    return Buffer.concat(this.#body).toString();
  }

  header(name: string): string | undefined {
    const start = this.#head.indexOf(`\r\n${name}:`);
    return start < 0
      ? undefined
      : this.#head.slice(start + name.length + 3, this.#head.indexOf("\r\n", start + 2)).trim();
  }

  /** Returns whether the response is complete. Throws if it is malformed. */
  push(data: Buffer): boolean {
    if ((this.#bytes += data.length) > BYTES_MAX) throw new Error("the response is too large");
    this.#unread = this.#unread.length > 0 ? Buffer.concat([this.#unread, data]) : data;
    while (this.#next !== "nothing") if (!this.#advance()) return false;
    return true;
  }

  /** Reads the next part, or returns false if that needs more bytes. */
  #advance(): boolean {
    if (this.#next === "body" || this.#next === "chunk") {
      const part = this.#take(this.#bytesLeft);
      this.#body.push(part);
      if ((this.#bytesLeft -= part.length) > 0) return false;
      this.#next = this.#next === "body" ? "nothing" : "chunk-end";
      return true;
    }
    const delimiter = this.#next === "head" ? "\r\n\r\n" : "\r\n";
    const end = this.#unread.indexOf(delimiter);
    if (end < 0) {
      expect(this.#unread.length < LINE_BYTES_MAX);
      expect(this.#next !== "head" || "HTTP/".startsWith(this.#unread.toString("latin1", 0, 5)));
      return false;
    }
    const text = this.#take(end + delimiter.length).toString("latin1");
    if (this.#next === "head") this.#readHead(text);
    else if (this.#next === "chunk-size") {
      expect(/^[\da-f]{1,16}[\s;]/i.test(text));
      this.#bytesLeft = parseInt(text, 16);
      this.#next = this.#bytesLeft > 0 ? "chunk" : "trailer";
    } else if (this.#next === "chunk-end") {
      expect(end === 0);
      this.#next = "chunk-size";
    } else if (end === 0) this.#next = "nothing";
    return true;
  }

  #readHead(text: string): void {
    expect(/^HTTP\/1\.[01] [1-9]\d\d\s/.test(text));
    this.#head = text.toLowerCase();
    this.status = Number(text.slice(9, 12));
    // An informational (1xx) response is followed by another status line and headers.
    if (this.status < 200) return;
    if (this.status === 204 || this.status === 304) this.#next = "nothing";
    else if (this.header("transfer-encoding")?.endsWith("chunked")) this.#next = "chunk-size";
    else {
      const length = this.header("content-length");
      expect(length === undefined || /^\d{1,16}$/.test(length));
      this.#bytesLeft = Number(length ?? Infinity);
      this.#next = "body";
    }
  }

  #take(bytes: number): Buffer {
    const part = this.#unread.subarray(0, bytes);
    this.#unread = this.#unread.subarray(part.length);
    return part;
  }
}

function expect(isWellFormed: boolean): void {
  if (!isWellFormed) throw Object.assign(new Error("the response is not HTTP/1.1"), { code: MALFORMED });
}
