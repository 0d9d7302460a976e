// The listeners on `process`: for its exit, and for the signals that ask it to stop.

import { constants } from "node:os";

import { sharedByCopies } from "./global.js";
import { afterPoll } from "./time.js";

const EXIT_SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;
const STOP_SIGNALS = ["SIGINT", "SIGTERM", "SIGQUIT"] as const;

type Listener = Record<"start" | "stop", () => void>;
type Cleanup = (isSignalled: boolean) => void;

const cleanups = new Set<Cleanup>();
const stopCallbacks = new Set<() => void>();
const listeners = new Map<NodeJS.Signals, Listener>();
let [replacesSignals, isSignalled, hasWithdrawn] = [false, false, false];

export const signals = sharedByCopies("signals", {
  /** Runs `cleanup` at exit, and with `onSignals` before a signal ends the process. */
  addCleanup(cleanup: Cleanup, onSignals = true): void {
    if (cleanups.size === 0) process.off("exit", cleanUp).on("exit", cleanUp);
    if (onSignals && !replacesSignals) {
      EXIT_SIGNALS.forEach(listen);
      process.once("beforeExit", deliverPending);
    }
    replacesSignals ||= onSignals;
    cleanups.add(cleanup);
  },

  removeCleanup(cleanup: Cleanup): void {
    cleanups.delete(cleanup);
  },

  /**
   * Removes the signal listeners, which restores the default actions, unless a client still needs them. It does so at most once
   * in a process, because Node drops a signal that arrives just before its listener is removed, and a server may close a client
   * for each request.
   */
  async withdraw(): Promise<void> {
    const isDue = () => replacesSignals && !hasWithdrawn && cleanups.size + stopCallbacks.size === 0;
    if (isDue()) await afterPoll();
    if (!isDue()) return;
    [replacesSignals, hasWithdrawn] = [false, true];
    process.off("beforeExit", deliverPending);
    removeUnused();
  },

  /** Calls back when the application handles a signal to stop. Returns a function that unsubscribes. */
  onStop(callback: () => void): () => void {
    if (stopCallbacks.size === 0) process.on("newListener", followHandlers);
    stopCallbacks.add(callback);
    followHandlers();
    return () => {
      stopCallbacks.delete(callback);
      if (stopCallbacks.size > 0) return;
      process.off("newListener", followHandlers);
      removeUnused();
    };
  },
});

// After a test file, Jest empties the objects on `globalThis`. Freezing protects this one, which the finalizer of a dropped
// client may still need.
Object.freeze(signals);

function cleanUp(): void {
  stopCallbacks.clear();
  for (const cleanup of cleanups) cleanup(isSignalled);
}

/**
 * Runs the event loop once more, so that a signal that arrived during the last synchronous work is delivered and ends the
 * process. Node then emits `beforeExit` again, so this is skipped if the application listens to that event, other than with
 * `once`.
 */
function deliverPending(): void {
  if (process.rawListeners("beforeExit").every((wrapper) => "listener" in wrapper)) void afterPoll();
}

function removeUnused(): void {
  for (const [signal, { stop }] of listeners) if (!replacesSignals || signal === "SIGQUIT") stop();
}

/**
 * Listens to those stop signals for which the application has a handler. It waits for a microtask, because Node emits
 * `newListener` before it adds the listener.
 */
function followHandlers(): void {
  queueMicrotask(() => {
    if (stopCallbacks.size > 0)
      STOP_SIGNALS.filter((signal) => process.listenerCount(signal) > 0).forEach(listen);
  });
}

function listen(signal: NodeJS.Signals): void {
  const listener = listeners.get(signal) ?? createListener(signal);
  listeners.set(signal, listener);
  listener.start();
}

/**
 * Replaces the default action of a signal, which would end the process without the event `exit`.
 *
 * If the application handles the signal, its work may continue, so nothing is released. This listener then removes itself until
 * the signal has no other listener, because libraries such as signal-exit end the process only if they see no other listener.
 */
function createListener(signal: NodeJS.Signals): Listener {
  const start = () => {
    process.off("removeListener", resume);
    // `onSignal` must run first, because it counts the listeners, and one from `process.once` is removed when it runs.
    if (!process.listeners(signal).includes(onSignal)) process.prependListener(signal, onSignal);
  };
  const resume = (event: string | symbol) => {
    if (event === signal && process.listenerCount(signal) === 0) start();
  };
  const onSignal = () => {
    const isAlone = process.listenerCount(signal) === 1;
    process.off(signal, onSignal);
    if (signal !== "SIGHUP") {
      isSignalled = true;
      for (const callback of stopCallbacks) callback();
    }
    if (!isAlone) {
      process.on("removeListener", resume);
      return;
    }
    cleanUp();
    // A listener that exists now was just added again by another version of this package, which must get the signal too.
    const hasSuccessor = process.listenerCount(signal) > 0;
    // On Windows, `kill` runs no listener, and rejects SIGHUP.
    if (process.platform === "win32") process.emit(signal, signal);
    else process.kill(process.pid, signal);
    // Process 1 of a container ignores a signal that has no handler.
    if (!hasSuccessor) process.exit(128 + constants.signals[signal]);
  };
  return { start, stop: () => process.off("removeListener", resume).off(signal, onSignal) };
}
