// This thread's channel to the addon: it sends messages, and dispatches events.

import { onAbort, type Signal } from "../abort.js";
import { type ErrorCode, LeaseholdError } from "../errors.js";
import { loadAddon } from "./load.js";

const CODES: Record<string, ErrorCode> = {
  InvalidInput: "invalid",
  Unsupported: "unsupported",
  Refused: "conflict",
  QueueFull: "queue-full",
  Unavailable: "unavailable",
  Denied: "forbidden",
  Lost: "lost",
  Closed: "closed",
};

interface Response {
  ok?: unknown;
  error?: { kind: string; message: string };
  pending?: number;
}

type Event =
  | { event: "done"; call: number }
  | { event: "lost"; hold: number }
  | { event: "log"; client?: number | null; level: string; message: string }
  | { event: "login"; client: number; request: number };

export interface Listener {
  warn(message: string): void;
  logIn(request: number): Promise<void>;
  exit(): void;
}

class Session {
  readonly raw = new (loadAddon().Session)(() => this.#dispatch());
  readonly clients = new Map<number, Listener>();
  /** What to run when a call is done or a hold is lost, by its handle. */
  readonly callbacks = new Map<number, () => void>();

  /** Sends a message that is answered at once. */
  send(message: object): unknown {
    const { ok, error } = this.#request(message);
    if (error) throw errorOf(error);
    return ok;
  }

  /** A lock stays in the addon until its result is taken, so a signal that comes first always releases it. */
  call<T>(message: object, ...signals: (Signal | undefined)[]): Promise<T> {
    return new Promise((resolve, reject) => {
      for (const signal of signals) signal?.throwIfAborted();
      const settle = ({ ok, error }: Response) => (error ? reject(errorOf(error)) : resolve(ok as T));
      const first = this.#request(message);
      const call = first.pending;
      if (call === undefined) {
        settle(first);
        return;
      }
      const end = () => {
        this.callbacks.delete(call);
        for (const unsubscribe of subscriptions) unsubscribe();
      };
      this.callbacks.set(call, () => {
        const response = this.#request({ op: "take", call });
        if (response.pending !== undefined) return;
        end();
        settle(response);
      });
      const subscriptions: (() => void)[] = [];
      for (const signal of signals) {
        const cancel = () => {
          end();
          this.send({ op: "cancel", call });
          reject(signal?.reason as Error);
        };
        subscriptions.push(onAbort(signal, cancel));
      }
    });
  }

  #request(message: object): Response {
    return JSON.parse(this.raw.request(JSON.stringify(message))) as Response;
  }

  #dispatch(): void {
    for (const event of JSON.parse(this.raw.events()) as Event[]) {
      if (event.event === "done") this.callbacks.get(event.call)?.();
      else if (event.event === "lost") this.callbacks.get(event.hold)?.();
      else if (event.event === "login") void this.clients.get(event.client)?.logIn(event.request);
      // nesting.ts reports deadlocks, because it knows which work a call belongs to.
      else if (event.level === "warning" && !event.message.startsWith("possible deadlock")) {
        const [oldest] = this.clients.values();
        (event.client ? this.clients.get(event.client) : oldest)?.warn(event.message);
      }
    }
  }
}

function errorOf({ kind, message }: NonNullable<Response["error"]>): LeaseholdError {
  return new LeaseholdError(CODES[kind] ?? "internal", message);
}

let current: Session | undefined;

/** Loads the addon at its first use. */
export function session(): Session {
  return (current ??= new Session());
}
