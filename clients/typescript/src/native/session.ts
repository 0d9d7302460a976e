// This thread's channel to the addon: it sends messages, and dispatches events.

import { AsyncResource } from "node:async_hooks";
import { runInThisContext } from "node:vm";

import { onAbort, type Signal, type Slot } from "../abort.js";
import { type ErrorCode, LeaseholdError } from "../errors.js";
import { sharedByCopies } from "../global.js";
import { signals } from "../signals.js";
import { loadAddon } from "./load.js";

const CODES: Record<string, ErrorCode> = {
  InvalidInput: "invalid",
  Deadlock: "invalid",
  Unsupported: "unsupported",
  Refused: "conflict",
  QueueFull: "queue-full",
  Unavailable: "unavailable",
  Denied: "forbidden",
  Busy: "busy",
  Lost: "lost",
  Closed: "closed",
};

interface Response {
  ok?: unknown;
  error?: { kind: string; message: string };
  pending?: number;
}

type Event =
  | { event: "lost"; hold: number }
  | { event: "log"; client?: number | null; level: string; code?: "possibleDeadlock"; message: string }
  | { event: "login"; client: number; request: number };

export interface Listener {
  warn(message: string): void;
  logIn(request: number): Promise<void>;
  exit(isIdle: boolean): void;
}

/** The `Backend.space` (the engine's location) of each open client, by the client's handle. */
const spaces = sharedByCopies("spaces", new Map<number, string>());

/**
 * The asynchronous context of this package's first import, in which the session is created. The addon's callback keeps alive the
 * context in which it is created, and a caller's context can refer to a whole request or test file. The value is stored on the
 * class `AsyncResource`, because Jest gives each test file its own `globalThis`.
 */
const origin = sharedByCopies("origin", captureContext(), AsyncResource);

function captureContext(): AsyncResource {
  const resource = new AsyncResource("leasehold");
  // Jest would otherwise list it as an open handle.
  resource.emitDestroy();
  return resource;
}

/**
 * Wraps a callback without keeping it alive. The wrapper is compiled in Node's main context, because any function of this module
 * keeps its own context, which under Jest is the whole test file.
 */
function weakly(callback: () => void): () => void {
  const wrap = runInThisContext("(reference) => () => reference.deref()?.()") as (
    reference: object,
  ) => () => void;
  return wrap(new (runInThisContext("WeakRef") as WeakRefConstructor)(callback));
}

class Session {
  readonly #onEvents = () => this.#dispatch();
  readonly raw = new (loadAddon().Session)(weakly(this.#onEvents));
  /** Weak, so that a client which the application has dropped gives its connection back. */
  readonly #clients = new Map<number, WeakRef<Listener>>();
  readonly #dropped = new FinalizationRegistry((client: number) => this.removeClient(client));
  /** The unreleased holds, which keep their clients alive. */
  readonly holds = new Map<number, Listener>();
  /** What to run when a hold is lost, by its handle. */
  readonly onLoss = new Map<number, () => void>();
  readonly #calls = new Map<number, Slot<(response: Response) => void>>();

  readonly #exit = (isIdle: boolean) => {
    for (const [handle, client] of this.#clients) {
      client.deref()?.exit(isIdle);
      // The connection shuts down after the releases, and withdraws the claims of cancelled waits.
      this.removeClient(handle);
    }
    this.raw.flush();
  };

  /** Registers a client. Returns the number of open clients with the same `space`, including this one. */
  addClient(handle: number, client: Listener, space: string): number {
    this.#clients.set(handle, new WeakRef(client));
    this.#dropped.register(client, handle);
    signals.addCleanup(this.#exit);
    return [...spaces.set(handle, space).values()].filter((other) => other === space).length;
  }

  removeClient(handle: number): void {
    this.send({ op: "drop", handle });
    this.#clients.delete(handle);
    spaces.delete(handle);
    if (this.#clients.size === 0) signals.removeCleanup(this.#exit);
  }

  /** Sends a message that is answered at once. */
  send(message: object): unknown {
    const { ok, error } = this.#request(message);
    if (error) throw errorOf(error);
    return ok;
  }

  /**
   * Sends a message whose response may come later, and cancels the call when one of `signals` is aborted. The addon owns a
   * granted lock until the response is fetched, so an abort before then always releases the lock.
   */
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
        this.#calls.delete(call);
        slot.callback = undefined;
        for (const unsubscribe of subscriptions) unsubscribe();
      };
      const slot: Slot<typeof settle> = {
        callback(response) {
          end();
          settle(response);
        },
      };
      this.#calls.set(call, slot);
      const subscriptions: (() => void)[] = [];
      for (const signal of signals) {
        if (!signal) continue;
        const cancel = () => {
          end();
          this.send({ op: "cancel", call });
          reject(signal.reason as Error);
        };
        subscriptions.push(onAbort(signal, cancel));
      }
    });
  }

  #request(message: object): Response {
    return JSON.parse(this.raw.request(JSON.stringify(message))) as Response;
  }

  #dispatch(): void {
    const [responses, events] = JSON.parse(this.raw.events()) as [[number, Response][], Event[]];
    // Settle the responses first. The addon has already handed over their locks, which would leak if the application's handler of
    // an event aborted one of those calls.
    for (const [call, response] of responses) {
      if (response.pending === undefined) this.#calls.get(call)?.callback?.(response);
    }
    for (const event of events) {
      if (event.event === "lost") this.onLoss.get(event.hold)?.();
      else if (event.event === "login") void this.#clients.get(event.client)?.deref()?.logIn(event.request);
      // checks.ts reports deadlocks, because it knows which work a call belongs to.
      else if (event.level === "warning" && event.code !== "possibleDeadlock") {
        const oldest = () => [...this.#clients.values()].find((client) => client.deref());
        const client = (event.client ? this.#clients.get(event.client) : oldest())?.deref();
        if (client) client.warn(event.message);
        else if (!event.client) process.emitWarning(event.message);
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
  return (current ??= origin.runInAsyncScope(() => new Session()));
}

/** Counts a fence's refusal in the metrics, if the addon is in use. */
export function countRefusal(name: string): void {
  current?.send({ op: "fenceRefused", name });
}
