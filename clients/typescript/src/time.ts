/** Node fires a longer timer at once. */
const TIMER_MAX_MS = 2 ** 31 - 1;

/** Milliseconds on the monotonic clock, which all threads of the process share. */
export function now(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** A timer for any delay, including `Infinity`. It never fires early. */
export class Timer {
  #timeout: NodeJS.Timeout | undefined;

  constructor(ms: number, callback: () => void, { keepsAlive = false } = {}) {
    const end = now() + ms;
    const arm = () => {
      const delay = Math.min(Math.max(Math.ceil(end - now()), 0), TIMER_MAX_MS);
      this.#timeout = setTimeout(() => (now() >= end ? callback() : arm()), delay);
      if (!keepsAlive) this.#timeout.unref();
    };
    arm();
  }

  clear(): void {
    clearTimeout(this.#timeout);
  }
}

/** Waits for the promise for at most `ms`, and keeps the process alive meanwhile. */
export async function within<T>(ms: number, promise: Promise<T>): Promise<T | undefined> {
  let timer: Timer | undefined;
  const timeout = new Promise<undefined>((resolve) => {
    timer = new Timer(ms, () => resolve(undefined), { keepsAlive: true });
  });
  try {
    return await Promise.race([promise, timeout]);
  } finally {
    timer?.clear();
  }
}
