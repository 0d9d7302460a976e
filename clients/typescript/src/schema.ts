// Generated from server/openapi.json by `npm run schema`. Do not edit.

export type paths = Record<string, never>;
export type webhooks = Record<string, never>;
export interface components {
  schemas: {
    /** @description A request for a lock. */
    Acquire: {
      /**
       * Format: int64
       * @description The minimum hold, which applies even after a release or a crash.
       */
      at_least_ms?: number | null;
      /** @description Declares that the storage checks the token. A route may require this. */
      fenced?: boolean | null;
      /**
       * Format: int64
       * @description A shorter length for the first lease, such as 5000. The first renewal then extends it, and a lock whose client has gone is soon free.
       */
      first_ttl_ms?: number | null;
      /** @description In a repeated request, the `home` of the earlier answer. */
      home?: string | null;
      /** @description A secret of 128 random bits, new for each attempt. With a key, the request can be repeated safely, and keeps its place. */
      key?: string | null;
      mode?: components["schemas"]["Mode"] | null;
      /** @description The lock's name: 1 to 255 bytes of UTF-8 without control characters. */
      name: string;
      /**
       * Format: int32
       * @description How many permits the semaphore has.
       */
      of?: number | null;
      /** @description The label that listings show, at most 1024 bytes. The default is the principal's name. A repeated request cannot change it. */
      owner?: string | null;
      /** @description Text for other clients, such as a leader's address, at most 1024 bytes. */
      payload?: string | null;
      /**
       * Format: int32
       * @description How many of a semaphore's permits to take. The default is 1.
       */
      permits?: number | null;
      /**
       * Format: int64
       * @description How long the lease lasts. The default is the route's TTL or 30000, or the caller's maximum if that is less.
       */
      ttl_ms?: number | null;
      /**
       * Format: int64
       * @description How long to wait in the queue, at most 25000. The default is not to wait.
       */
      wait_ms?: number | null;
    };
    /** @description The claim's state. */
    Acquired: components["schemas"]["AcquiredHeld"] | components["schemas"]["AcquiredQueued"];
    /** @description The caller holds the lock, until its own clock before sending plus `waited_ms` plus `ttl_ms`. */
    AcquiredHeld: {
      /** @description The replica that the claim is bound to; empty if any replica serves it. */
      home: string;
      /** @description The secret for renewing and releasing. */
      key: string;
      /**
       * Format: int64
       * @description When to renew it.
       */
      renew_in_ms: number;
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "held";
      /**
       * Format: int64
       * @description The fencing token.
       */
      token: number;
      /**
       * Format: int64
       * @description How long the lease lasts.
       */
      ttl_ms: number;
      /**
       * Format: int64
       * @description How long the request waited before the lease began.
       */
      waited_ms: number;
    };
    /** @description The claim waits. Repeat the request to keep waiting, or release the claim to give up. */
    AcquiredQueued: {
      /** @description About how many claims are ahead of it. */
      ahead: number;
      /** @description The replica that the claim is bound to; empty if any replica serves it. */
      home: string;
      /**
       * Format: int64
       * @description How long it keeps its place without another request.
       */
      place_ms: number;
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "queued";
    };
    /** @description A holder or a waiter. */
    Claim: {
      /**
       * Format: int64
       * @description How long ago it joined; null if unknown.
       */
      age_ms?: number | null;
      /** @description The claim's public id. It cannot renew or release the claim. */
      id: string;
      /** @description Present if its renewal is overdue. It still excludes others, until the service has watched it for its TTL. */
      looks_dead?: boolean;
      /** @description Present if it is no longer renewed, and ends when its minimum hold does. */
      minimum_hold?: boolean;
      /** @description The owner's label. */
      owner: string;
      /** @description The owner's text for other clients. */
      payload?: string | null;
      /** @description Present in the answer of `/v1/lock` if this holder is a reservation. The fields are those of `/v1/reservations`. */
      reservation?: {
        owner_id?: string | null;
        state?: string;
        worker?: string | null;
      };
      /** @description Whether it can no longer be renewed. */
      revoked: boolean;
      /** @description Present if it is a reservation that was made through the service. It stands for the principal, as in `/v1/info`. */
      stamp?: string;
      /** @description Present in the answer of `/v1/lock` if this holder is a candidate of an election that has been granted the lock, but has not begun to lead. It may be dead, so it is not the leader. */
      standby?: boolean;
      /**
       * Format: int64
       * @description A holder's fencing token. Null for a waiter, and for the lock of another program's client.
       */
      token?: number | null;
      /**
       * Format: int64
       * @description How long it lasts without a renewal; null if unknown.
       */
      ttl_left_ms?: number | null;
      /**
       * Format: int32
       * @description How much of the capacity it takes.
       */
      weight: number;
    };
    /**
     * @description The reason for an error. A later version may add codes.
     * @enum {string}
     */
    Code:
      | "invalid"
      | "unsupported"
      | "unauthenticated"
      | "forbidden"
      | "not-found"
      | "method-not-allowed"
      | "timeout"
      | "busy"
      | "conflict"
      | "gone"
      | "too-large"
      | "not-json"
      | "wrong-replica"
      | "queue-full"
      | "limit"
      | "unavailable"
      | "internal";
    /** @description A renewed lease. It lasts until the caller's own clock before sending plus `ttl_ms`. */
    Lease: {
      /**
       * Format: int64
       * @description When to renew it.
       */
      renew_in_ms: number;
      /**
       * Format: int64
       * @description How long the lease lasts. It can be less than was asked for.
       */
      ttl_ms: number;
    };
    /** @description A lock with its holders and waiters. */
    Lock: {
      /**
       * Format: int32
       * @description 1 for a mutex, 2147483647 for a reader/writer lock, or a semaphore's permits. Null if the lock is free.
       */
      capacity?: number | null;
      /** @description The holders, in the order of the queue. */
      holders: components["schemas"]["Claim"][];
      /** @description The lock's name. */
      name: string;
      /** @description The waiters that have joined the engine's queue, in order. */
      waiters: components["schemas"]["Claim"][];
    };
    /**
     * @description The kind of lock.
     * @enum {string}
     */
    Mode: "mutex" | "read" | "write" | "permits";
    /** @description Why a request failed. */
    Problem: {
      /**
       * @description What is known about the cause: `slow-dns`, or `only-listing-failed` if the engine answers other reads. A later version may
       *     add words.
       */
      causes?: string[];
      /** @description What happened, for programs. */
      code: components["schemas"]["Code"];
      /** @description The cause and the remedy, for people. */
      detail: string;
      /** @description The library's error kind, such as `invalid-input` or `unavailable`. */
      kind: string;
      /** @description Whether the request took effect: `not-applied`, `applied` or `unknown`. */
      outcome: string;
      /**
       * Format: int32
       * @description The HTTP status.
       */
      status: number;
    };
    /** @description A request to release a lock, or to stop waiting for it. */
    Release: {
      /** @description Ends the claim regardless of its minimum hold, for a caller that gives up before it has begun its work. */
      cancel?: boolean | null;
      /** @description The `home` of the acquisition. */
      home?: string | null;
      /** @description The `key` of the acquisition. */
      key: string;
      /** @description The lock's name. */
      name: string;
    };
    /** @description A request to extend a lease. */
    Renew: {
      /** @description The `home` of the acquisition. */
      home?: string | null;
      /** @description The `key` of the acquisition. */
      key: string;
      /** @description The lock's name. */
      name: string;
      /**
       * Format: int64
       * @description The `token` of the acquisition.
       */
      token: number;
      /**
       * Format: int64
       * @description How long the lease is to last from now.
       */
      ttl_ms: number;
    };
    /** @description The engine's answer for one claim. Durations count from the receipt of the request, and have no margin for clock drift. */
    State:
      | components["schemas"]["StateHeld"]
      | components["schemas"]["StateQueued"]
      | components["schemas"]["StateCapacity"]
      | components["schemas"]["StateQueueFull"]
      | components["schemas"]["StateGone"]
      | components["schemas"]["StateError"];
    /** @description The lock is in use with another capacity. */
    StateCapacity: {
      /**
       * Format: int32
       * @description That capacity.
       */
      current: number;
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "capacity";
    };
    /** @description The request failed, or a try found the lock busy. */
    StateError: {
      /** @description Why. */
      error: components["schemas"]["Problem"];
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "error";
    };
    /** @description The claim is not there. This is also the result of leaving. */
    StateGone: {
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "gone";
    };
    /** @description The claim is held. */
    StateHeld: {
      /** @description Its public id, as listings show it. */
      id: string;
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "held";
      /**
       * Format: int64
       * @description Its fencing token.
       */
      token: number;
      /**
       * Format: int64
       * @description How long the engine keeps it.
       */
      ttl_ms: number;
    };
    /** @description The lock's queue is full. */
    StateQueueFull: {
      /**
       * Format: int32
       * @description How many claims it takes.
       */
      max: number;
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "queue-full";
    };
    /** @description The claim waits. */
    StateQueued: {
      /**
       * Format: int32
       * @description How many claims are ahead of it.
       */
      ahead: number;
      /** @description Its public id, as listings show it. */
      id: string;
      /**
       * Format: int64
       * @description When a claim ahead of it can expire, which no hint reports.
       */
      look_again_ms: number;
      /**
       * @description discriminator enum property added by openapi-typescript
       * @enum {string}
       */
      state: "queued";
      /**
       * Format: int64
       * @description How long the engine keeps its place.
       */
      ttl_ms: number;
    };
  };
  responses: never;
  parameters: never;
  requestBodies: never;
  headers: never;
  pathItems: never;
}
export type $defs = Record<string, never>;
export type operations = Record<string, never>;
