-- Fast path for releases of distinct locks.
CREATE OR REPLACE FUNCTION leasehold_unlock(me text, names text[], ids text[])
RETURNS TABLE (kind text, claim text, number bigint, span bigint, whose text)
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    removed text[];
    missing text[];
BEGIN
    <<uncontended>> BEGIN
        EXIT uncontended WHEN cardinality(names) = 1 AND leasehold_turn(names[1]);
        -- ONLY excludes child tables, because a ctid is unique only within one table.
        WITH deleted AS (
            DELETE FROM ONLY distributed_locks WHERE ctid = ANY (ARRAY(
                SELECT l.ctid FROM unnest(names, ids) q (name, id)
                  JOIN ONLY distributed_locks l ON l.lock_name = q.name AND starts_with(l.owner_id, 'leasehold:' || q.id || ' ')
                 WHERE NOT EXISTS (SELECT FROM leasehold_claim c WHERE c.name = q.name)
                   FOR UPDATE OF l SKIP LOCKED))
            RETURNING lock_name
        )
        SELECT ARRAY(SELECT lock_name::text FROM deleted) INTO removed;
        IF cardinality(removed) < cardinality(names) THEN
            SELECT array_agg(q.name) FILTER (WHERE in_use), array_agg(q.id) FILTER (WHERE in_use), array_agg(q.id) FILTER (WHERE NOT in_use)
              INTO names, ids, missing
              FROM unnest(names, ids) q (name, id), LATERAL (
                  SELECT EXISTS (SELECT FROM distributed_locks l WHERE l.lock_name = q.name)
                         OR EXISTS (SELECT FROM leasehold_claim c WHERE c.name = q.name) AS in_use OFFSET 0) u
             WHERE q.name <> ALL (removed);
            RETURN QUERY SELECT 'missing', '', NULL::bigint, NULL::bigint, unnest(missing);
            EXIT uncontended WHEN names IS NOT NULL;
        END IF;
        -- Commit asynchronously: a release that is lost in a crash only delays the next holder by one TTL.
        PERFORM set_config('synchronous_commit', 'off', true);
        RETURN;
    END;
    BEGIN
        IF cardinality(names) > 1 THEN
            RETURN QUERY
            SELECT * FROM leasehold_work(false, me, '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}',
                                         names, ids, array_fill(0, ARRAY[cardinality(ids)]));
            RETURN;
        END IF;
        FOR kind, claim, number, span, whose IN
            SELECT * FROM leasehold_line(me, names[1], '{}', '{}', '{}', '{}', '{}', '{}', '{}', ids)
        LOOP
            -- NOTIFY holds a server-wide lock during the commit. If this commit flushes, the client notifies afterwards.
            IF kind = 'heir' AND whose NOT IN (me, '') AND current_setting('synchronous_commit') = 'off' THEN
                PERFORM pg_notify(whose, claim || ':' || number);
                whose := '';
            END IF;
            RETURN NEXT;
        END LOOP;
    EXCEPTION WHEN lock_not_available THEN
        -- The server logs only errors that are not caught.
        RETURN QUERY SELECT 'busy', NULL::text, NULL::bigint, NULL::bigint, n FROM unnest(names) n;
    END;
END
$$;

