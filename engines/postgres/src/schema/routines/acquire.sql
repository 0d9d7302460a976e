-- Does for one lock what leasehold_lock does for many, at half the cost. Unless the lock is free, it calls leasehold_request.
-- `fingerprint` and `highest` are the client's check of the server. `reply` has five elements for each row of leasehold_work's.
CREATE OR REPLACE PROCEDURE leasehold_acquire(
    fingerprint text, pooled_path text, me text, trying boolean, highest bigint,
    wanted text, id text, capacity int, weight int, ttl bigint, owner text, INOUT reply text[]
)
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    at CONSTANT timestamptz := clock_timestamp();
    kinds text[]; claims text[]; numbers bigint[]; spans bigint[]; whoses text[];
BEGIN
    BEGIN
        IF (fingerprint = concat_ws(' ', (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint,
                                    pg_relation_filenode('leasehold_token'), row_security_active('distributed_locks'::regclass),
                                    row_security_active('leasehold_claim'::regclass), 'distributed_locks'::regclass::oid,
                                    'leasehold_claim'::regclass::oid)
            AND pg_sequence_last_value('leasehold_token') >= highest) IS NOT TRUE THEN
            reply := '{changed, NULL, NULL, NULL, NULL}';
            RETURN;
        END IF;
        INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at)
        SELECT wanted, id, at + ttl * interval '1 microsecond', at
         WHERE NOT EXISTS (SELECT FROM distributed_locks l WHERE l.lock_name = wanted)
           AND pg_try_advisory_xact_lock_shared(7810774602817235315)
            ON CONFLICT (lock_name) DO NOTHING;
        IF FOUND THEN
            reply := ARRAY['held', id, lpad(nextval('leasehold_token')::text, 16, '0'), NULL, NULL];
            UPDATE distributed_locks l SET owner_id = format('leasehold:%s %s %s %s %s %s', id, reply[3], capacity, weight, ttl, owner)
             WHERE l.lock_name = wanted AND NOT EXISTS (
                 SELECT FROM leasehold_claim c WHERE c.name IN (wanted, chr(1) || 'pause') AND (c.name = wanted OR c.keep_until > at));
            IF FOUND THEN
                RETURN;
            END IF;
            RAISE SQLSTATE 'LH002'; -- undoes the insert
        END IF;
    EXCEPTION WHEN SQLSTATE 'LH002' THEN
    WHEN lock_not_available THEN
        reply := '{blocked, NULL, NULL, NULL, NULL}';
        RETURN;
    END;
    CALL leasehold_request(true, pooled_path, NOT trying, trying, me, ARRAY[wanted], ARRAY[id], ARRAY[capacity], ARRAY[weight], ARRAY[ttl],
                           '{0}', ARRAY[owner], '{NULL}', '{}', '{}', '{}', '{}', '{}', '{}', kinds, claims, numbers, spans, whoses);
    reply := '{}';
    FOR nth IN 1 .. coalesce(cardinality(kinds), 0) LOOP
        reply := reply || ARRAY[kinds[nth], claims[nth], numbers[nth]::text, spans[nth]::text, whoses[nth]];
    END LOOP;
END
$$;

