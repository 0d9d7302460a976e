-- The locks of one machine. Times are nanoseconds on its boot-time clock. The view `queue` shows them in seconds.

CREATE TABLE meta (
    one     INTEGER PRIMARY KEY CHECK (one = 1),
    boot    TEXT    NOT NULL, -- the boot id whose clock all stored times refer to
    boots   TEXT    NOT NULL, -- earlier boot ids, oldest first, separated by spaces
    token   INTEGER NOT NULL, -- the last fencing token issued
    ceiling INTEGER NOT NULL  -- upper bound on issued tokens, flushed to disk before it is used
) STRICT;

-- The queues: one row for each request for a lock, held or waiting. A lock has a capacity, and a claim takes a weight of
-- it. The two are equal for an exclusive lock.
CREATE TABLE claim (
    name        TEXT    NOT NULL,
    seq         INTEGER NOT NULL, -- position in the queue
    id          BLOB    NOT NULL, -- 16 bytes
    peer        INTEGER NOT NULL, -- the client whose liveness file shows that the owner is running, or 0
    capacity    INTEGER NOT NULL,
    weight      INTEGER NOT NULL,
    at_least_ns INTEGER NOT NULL,
    joined_ns   INTEGER NOT NULL,
    written_ns  INTEGER NOT NULL, -- when this row was written. After a reboot, the claim keeps the time it had left then
    deadline_ns INTEGER NOT NULL,
    keep_ns     INTEGER NOT NULL, -- the end of the minimum hold (at_least_ns)
    token       INTEGER,          -- NULL while the claim waits
    revoked     INTEGER NOT NULL,
    owner       TEXT    NOT NULL,
    payload     TEXT,
    PRIMARY KEY (name, seq)
) STRICT, WITHOUT ROWID;

-- Holders and waiters in readable form, for operators.
CREATE VIEW queue AS
SELECT name, seq, lower(hex(id)) AS id, owner, payload, weight || '/' || capacity AS weight, token,
       round(joined_ns / 1e9, 3) AS joined_at_uptime_s, round(deadline_ns / 1e9, 3) AS dies_at_uptime_s,
       revoked, printf('%016x', peer) AS peer
FROM claim ORDER BY name, seq;
