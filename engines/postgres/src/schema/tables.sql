-- Note which objects are missing. Only those have their privileges changed, at the end of this script.
DO $$ BEGIN
    PERFORM set_config('leasehold.created', coalesce(string_agg(name, ', '), ''), true)
       FROM unnest(ARRAY['distributed_locks', 'leasehold_schema', 'leasehold_token', 'leasehold_claim']) name
      WHERE to_regclass(name) IS NULL;
END $$;

-- A lock table was lost if it is missing beside remains of an installation. A client that knows of one sets leasehold.existed.
DO $$ BEGIN
    PERFORM set_config('leasehold.lost', (
                count(*) FILTER (WHERE relname IN ('distributed_locks', 'leasehold_claim')) < 2
                AND (bool_or(relname <> 'distributed_locks') OR current_setting('leasehold.existed', true) = 'true'
                     OR EXISTS (SELECT FROM pg_proc WHERE proname = 'leasehold_work' AND pg_function_is_visible(oid))) IS TRUE
            )::text, true)
       FROM pg_class
      WHERE relname IN ('distributed_locks', 'leasehold_schema', 'leasehold_token', 'leasehold_claim') AND pg_table_is_visible(oid);
END $$;

-- Terms: a claim is one client's request for a lock, either held or waiting. It expires unless the client renews it within
-- its TTL (time to live). To join is to add a claim to the lock's queue, and to leave is to remove it. A lock has a
-- capacity, and a claim takes a weight of it; the two are equal for an exclusive lock. A fencing token is a number that
-- increases with each holder.
--
-- One row for each lock that is in use. Other applications can share this table: one that locks with INSERT ... ON CONFLICT
-- DO NOTHING, and deletes only its own and expired rows, excludes leasehold and is excluded by it. leasehold sets owner_id
-- to one of:
-- * `leasehold:ID TOKEN CAPACITY WEIGHT TTL OWNER` for an uncontended claim that is stored only here (TTL in microseconds)
-- * `leasehold:ID` for an exclusive holder that is in leasehold_claim
-- * `leasehold:shared` for readers or semaphore holders that are in leasehold_claim
-- expires_at is never earlier than the deadline of a waiting claim.
DO $$ BEGIN
    -- Do not hide an existing table in a later schema of the search_path.
    IF to_regclass('distributed_locks') IS NULL THEN
        CREATE TABLE IF NOT EXISTS distributed_locks (
            lock_name  text        PRIMARY KEY,
            owner_id   text        NOT NULL,
            expires_at timestamptz NOT NULL,
            created_at timestamptz NOT NULL DEFAULT now()
        );
    END IF;
END $$;

CREATE TABLE IF NOT EXISTS leasehold_schema (
    version int NOT NULL
);

-- Issues the fencing tokens, which also order the queues.
CREATE SEQUENCE IF NOT EXISTS leasehold_token MAXVALUE 9007199254740991;

-- ALTER blocks other sessions, so each runs only if needed, and gives up instead of waiting behind pg_dump or the like.
SET LOCAL lock_timeout = '500ms';
DO $$ BEGIN
    -- A table in a publication needs a replica identity for DELETE.
    IF (SELECT relreplident <> 'f' FROM pg_class WHERE oid = 'leasehold_schema'::regclass) THEN
        ALTER TABLE leasehold_schema REPLICA IDENTITY FULL;
    END IF;
    -- With a cache, each session would draw from its own range, and tokens would be out of order.
    IF (SELECT seqcache <> 1 OR seqincrement < 0 OR seqcycle FROM pg_sequence WHERE seqrelid = 'leasehold_token'::regclass) THEN
        ALTER SEQUENCE leasehold_token CACHE 1 INCREMENT 1 NO CYCLE;
    END IF;
END $$;

-- The queues: all waiting claims, and the holders that are not stored in distributed_locks alone.
CREATE TABLE IF NOT EXISTS leasehold_claim (
    name       text COLLATE "C" NOT NULL,
    seq        bigint      NOT NULL, -- position in the queue; becomes the fencing token
    id         text        NOT NULL, -- 32 hexadecimal digits
    peer       text        NOT NULL, -- the notification channel of the claim's client
    capacity   int         NOT NULL,
    weight     int         NOT NULL,
    ttl        interval    NOT NULL, -- the longest TTL requested so far
    at_least   interval    NOT NULL,
    joined     timestamptz NOT NULL,
    deadline   timestamptz NOT NULL,
    keep_until timestamptz NOT NULL, -- the end of the minimum hold (at_least)
    token      bigint,               -- NULL while the claim waits
    revoked    boolean     NOT NULL,
    owner      text        NOT NULL,
    payload    text,
    PRIMARY KEY (name, seq)
) WITH (fillfactor = 70);

-- Finds a claim without reading its queue. A query that must use this index compares the name with IS NOT DISTINCT FROM,
-- which the primary key cannot serve. CREATE INDEX blocks writers even with IF NOT EXISTS.
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_index JOIN pg_class c ON c.oid = indexrelid
                    WHERE indrelid = 'leasehold_claim'::regclass AND relname = 'leasehold_claim_id') THEN
        CREATE INDEX leasehold_claim_id ON leasehold_claim (id text_pattern_ops);
    END IF;
END $$;

