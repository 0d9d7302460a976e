-- Fast path for joins of distinct locks, without a payload or a minimum hold. An uncontended lock costs one row in
-- distributed_locks and nothing else. Callers sort the names to avoid deadlocks, because an insert can wait for another
-- transaction that inserts the same name. If `me` is NULL, it takes only the free locks, and returns nothing for the others.
CREATE OR REPLACE FUNCTION leasehold_lock(
    me text, names text[], ids text[], capacities int[], weights int[], ttls bigint[], owners text[]
) RETURNS TABLE (kind text, claim text, number bigint, span bigint, whose text)
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    received CONSTANT timestamptz := clock_timestamp();
    ours xid; -- the xmin of the rows inserted here, which may be a subtransaction
    held int;
BEGIN
    -- Shared while drawing tokens. A client takes this advisory lock exclusively to advance the sequence.
    PERFORM pg_advisory_xact_lock_shared(7810774602817235315);
    -- The first release inserts the row itself, and calls this function if the token in it may have been overtaken.
    IF txid_current_if_assigned() IS NOT NULL THEN
        DELETE FROM distributed_locks l WHERE l.lock_name = names[1] AND starts_with(l.owner_id, 'leasehold:' || ids[1] || ' ')
           AND l.xmin = (txid_current() & 4294967295)::text::xid;
    END IF;
    WITH put AS (
        INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at)
        SELECT j.name, concat_ws(' ', 'leasehold:' || j.id, repeat('0', 16), j.capacity, j.weight, j.ttl, j.owner),
               received + j.ttl * interval '1 microsecond', received
          FROM unnest(names, ids, capacities, weights, ttls, owners) j (name, id, capacity, weight, ttl, owner)
         -- ON CONFLICT alone would wait for a transaction that updates the row.
         WHERE NOT EXISTS (SELECT FROM distributed_locks l WHERE l.lock_name = j.name)
           AND NOT EXISTS (SELECT FROM leasehold_claim c WHERE c.name = chr(1) || 'pause' AND c.keep_until > received)
            ON CONFLICT (lock_name) DO NOTHING
        RETURNING xmin
    )
    SELECT xmin INTO ours FROM put LIMIT 1;
    IF ours IS NOT NULL THEN
        -- Check for a queue and draw the tokens only now, because other claims can join and leave until the row is inserted.
        RETURN QUERY
        UPDATE distributed_locks l
           SET owner_id = overlay(l.owner_id PLACING lpad(nextval('leasehold_token')::text, 16, '0') FROM 44)
         WHERE l.lock_name = ANY (names) AND l.xmin = ours
           AND NOT EXISTS (SELECT FROM leasehold_claim c WHERE c.name = l.lock_name)
        RETURNING 'held', substr(l.owner_id, 11, 32), substr(l.owner_id, 44, 16)::bigint, NULL::bigint, 'alone';
        GET DIAGNOSTICS held = ROW_COUNT;
        IF held = cardinality(names) THEN
            RETURN;
        END IF;
        -- Undo the insert where a queue exists: its claims waited for another application, which has just deleted its row.
        DELETE FROM distributed_locks l
         WHERE l.lock_name = ANY (names) AND l.xmin = ours AND EXISTS (SELECT FROM leasehold_claim c WHERE c.name = l.lock_name);
        SELECT array_agg(j.name), array_agg(j.id), array_agg(j.capacity), array_agg(j.weight), array_agg(j.ttl), array_agg(j.owner)
          INTO names, ids, capacities, weights, ttls, owners
          FROM unnest(names, ids, capacities, weights, ttls, owners) j (name, id, capacity, weight, ttl, owner)
         WHERE NOT EXISTS (SELECT FROM distributed_locks l WHERE l.lock_name = j.name AND l.xmin = ours);
    END IF;
    IF me IS NULL THEN
        RETURN;
    ELSIF cardinality(names) = 1 AND leasehold_turn(names[1]) THEN
        RETURN QUERY
        SELECT * FROM leasehold_line(me, names[1], ids, capacities, weights, ttls, '{0}', owners, ARRAY[NULL], '{}');
    ELSE
        RETURN QUERY
        SELECT * FROM leasehold_work(false, me, names, ids, capacities, weights, ttls,
                                     array_fill(0::bigint, ARRAY[cardinality(ids)]), owners,
                                     array_fill(NULL::text, ARRAY[cardinality(ids)]), '{}', '{}', '{}', '{}', '{}', '{}');
    END IF;
END
$$;

