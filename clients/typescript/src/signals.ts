// The listeners on `process`: for its exit, and for the signals that ask a job to stop. None changes what a signal does.

import timers from "node:timers";

import { sharedByCopies } from "./global.js";

const STOP_SIGNALS = ["SIGINT", "SIGTERM", "SIGQUIT"] as const;
const { setTimeout } = timers;

/**
 * `isIdle` means that the event loop has run out of work. After `process.exit()` or an uncaught exception, a database may still be
 * running a statement that was sent under a lock.
 */
type Cleanup = (isIdle: boolean) => void;

const cleanups = new Set<Cleanup>();
const stopCallbacks = new Set<() => void>();
let isIdle = false;

export const signals = sharedByCopies("signals", {
  /** Runs `cleanup` at exit. */
  addCleanup(cleanup: Cleanup): void {
    if (cleanups.size === 0) {
      process.off("exit", cleanUp).on("exit", cleanUp);
      process.off("beforeExit", noteIdle).on("beforeExit", noteIdle);
    }
    cleanups.add(cleanup);
  },

  removeCleanup(cleanup: Cleanup): void {
    cleanups.delete(cleanup);
  },

  /** Calls back when the application handles a signal to stop. Returns a function that unsubscribes. */
  onStop(callback: () => void): () => void {
    if (stopCallbacks.size === 0)
      process.on("newListener", followHandlers).on("removeListener", leaveIfAlone);
    stopCallbacks.add(callback);
    followHandlers();
    return () => {
      if (!stopCallbacks.delete(callback) || stopCallbacks.size > 0) return;
      process.off("newListener", followHandlers).off("removeListener", leaveIfAlone);
      for (const signal of STOP_SIGNALS) process.off(signal, onSignal);
    };
  },
});

// After a test file, Jest empties the objects on `globalThis`. Freezing protects this one, which the finalizer of a dropped
// client may still need.
Object.freeze(signals);

function cleanUp(): void {
  for (const cleanup of cleanups) cleanup(isIdle);
}

/** The timer runs only if another listener of `beforeExit` starts new work. An immediate would keep Bun from exiting. */
function noteIdle(): void {
  isIdle = true;
  setTimeout(() => (isIdle = false), 0).unref();
}

/**
 * Listens to those stop signals for which the application has a handler. It waits for a microtask, because Node emits
 * `newListener` before it adds the listener.
 */
function followHandlers(): void {
  queueMicrotask(() => {
    for (const signal of stopCallbacks.size > 0 ? STOP_SIGNALS : []) {
      const listeners = process.listeners(signal);
      if (listeners.length > 0 && !listeners.includes(onSignal)) process.prependListener(signal, onSignal);
    }
  });
}

/** Restores a signal's default action when the application removes its last handler. */
function leaveIfAlone(): void {
  for (const signal of STOP_SIGNALS) if (process.listenerCount(signal) === 1) process.off(signal, onSignal);
}

/** It runs first and removes itself, because libraries such as signal-exit end the process only if they see no other listener. */
function onSignal(): void {
  for (const signal of STOP_SIGNALS) process.off(signal, onSignal);
  for (const callback of stopCallbacks) callback();
}
