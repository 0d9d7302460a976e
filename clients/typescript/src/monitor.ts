// Notices a restart of the service between two renewals. While a thread renews leases, it keeps one TCP connection open, on which
// it sends nothing. If that connection ends, it connects again, and then renews all leases at once.

import { connect, type Socket } from "node:net";

import { now } from "./clock.js";
import { sharedLookup } from "./lookup.js";
import { Sleeper } from "./time.js";

/**
 * How often the connection is replaced. The service and proxies would close a silent one after 5 to 10 s, and each close would cost
 * a renewal.
 */
const ROTATION_MS = 4000;
const CONNECT_TIMEOUT_MS = 2000;
const BACKOFF_MIN_MS = 25;
/**
 * The longest delay after a failure to connect. A connection that ends this soon counts as such a failure, because a load balancer
 * accepts one without a service behind it.
 */
const RETRY_MAX_MS = 200;
/** The longest delay after a connection has ended later, as it does while the service is at its limit of connections. */
const CLOSED_MAX_MS = 10_000;

export interface Monitored {
  /** The index of the address that serves the lease, or `undefined` once the lease has ended. */
  address(): number | undefined;
  renewNow(): void;
}

export class Monitor {
  readonly #leases = new Set<Monitored>();
  readonly #sleeper = new Sleeper();
  #isRunning = false;

  constructor(private readonly urls: string[]) {}

  add(lease: Monitored): void {
    this.#leases.add(lease);
    if (!this.#isRunning) void this.#run();
  }

  delete(lease: Monitored): void {
    this.#leases.delete(lease);
  }

  /** Closes the connection now if no lease is left. Otherwise it stays for a while, because another lease may follow. */
  closeIfIdle(): void {
    if (this.#leases.size === 0) this.#sleeper.wake();
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    let previous: Socket | undefined;
    let [failures, closes] = [0, 0];
    for (let address = this.#address(); address !== undefined; address = this.#address()) {
      const socket = await this.#connect((address + failures) % this.urls.length);
      // The previous connection stays open until now, so that no restart falls between the two.
      const wasInterrupted = failures + closes > 0 || previous?.destroyed;
      previous?.destroy();
      previous = undefined;
      const opened = now();
      if (!socket.destroyed) {
        if (wasInterrupted) for (const lease of this.#leases) lease.renewNow();
        await this.#sleeper.sleep(ROTATION_MS);
      }
      if (!socket.destroyed) [previous, failures, closes] = [socket, 0, 0];
      else if (now() - opened > RETRY_MAX_MS) await this.#backOff(closes++, CLOSED_MAX_MS);
      else await this.#backOff(failures++, RETRY_MAX_MS);
    }
    previous?.destroy();
    this.#isRunning = false;
  }

  #address(): number | undefined {
    for (const lease of this.#leases) if (lease.address() !== undefined) return lease.address();
    return undefined;
  }

  #backOff(doublings: number, maxMs: number): Promise<void> {
    return new Sleeper().sleep(Math.min(BACKOFF_MIN_MS * 2 ** doublings, maxMs));
  }

  /** Returns a socket that is either connected or destroyed. It wakes the sleeper if it ends. */
  async #connect(address: number): Promise<Socket> {
    const { hostname, port, protocol } = new URL(this.urls[address] ?? "");
    const socket = connect({
      host: hostname.replace(/[[\]]/g, ""),
      port: Number(port || (protocol === "https:" ? 443 : 80)),
      lookup: sharedLookup(false),
    });
    const end = () => {
      socket.destroy();
      this.#sleeper.wake();
    };
    // A proxy may send an error before it closes the connection.
    socket.on("error", end).on("end", end).on("data", end).unref();
    // Node forgets the `unref` if it tries a further address of the host.
    socket.on("connect", () => socket.unref()).on("connect", () => this.#sleeper.wake());
    await this.#sleeper.sleep(CONNECT_TIMEOUT_MS);
    return socket.connecting ? socket.destroy() : socket;
  }
}
