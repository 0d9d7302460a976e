-- The functions below return the same rows as leasehold_work, and call it for the cases that they do not handle. They rely on
-- its settings, or on the client's.

-- Fast path for joins and releases of one lock that has a queue. A release reads only the holders and the first waiters.
CREATE OR REPLACE FUNCTION leasehold_line(
    me text, line_name text, join_ids text[], join_capacities int[], join_weights int[], join_ttls bigint[],
    join_at_leasts bigint[], join_owners text[], join_payloads text[], leave_ids text[]
) RETURNS TABLE (kind text, claim text, number bigint, span bigint, whose text)
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    us CONSTANT interval := '1 microsecond';
    waiting_ttl CONSTANT interval := '5 seconds';
    shared CONSTANT text := 'leasehold:shared';
    joins CONSTANT int := cardinality(join_ids);
    leaves int := cardinality(leave_ids);
    removed text;
    at timestamptz;
    holder text;
    until timestamptz;
    head bigint; -- the first holder's seq
    entry record;
    taken bigint := 0;
    -- The holders after the releases: the first and the last seq, their owner_id, and how long their row must last.
    first_seq bigint;
    last_seq bigint;
    new_holder text;
    needed timestamptz;
    granted boolean := false;
    ends timestamptz; -- a new claim's deadline
    queue record;
BEGIN
    IF joins > 0 THEN
        -- Shared while drawing tokens. A client takes this advisory lock exclusively to advance the sequence. Take it before any
        -- row lock, to avoid a deadlock with that client.
        PERFORM pg_advisory_xact_lock_shared(7810774602817235315);
        IF leaves = 0 THEN
            PERFORM pg_advisory_xact_lock(hashtextextended(line_name, 7810774602817235315)); -- see leasehold_enter
        END IF;
    END IF;
    <<fast>> BEGIN
        SELECT l.owner_id, l.expires_at INTO holder, until FROM distributed_locks l
         WHERE l.lock_name = line_name AND l.owner_id LIKE 'leasehold:%' FOR UPDATE;
        EXIT fast WHEN NOT FOUND OR holder LIKE 'leasehold:% %';
        -- Read the queue only now, because other transactions can change it until the row is locked. Scans start at the first
        -- holder, because the index has the dead entries of all earlier holders until the next vacuum.
        at := clock_timestamp();
        IF holder = shared THEN
            SELECT CASE WHEN c.token IS NOT NULL THEN c.seq END INTO head FROM leasehold_claim c WHERE c.name = line_name
             ORDER BY c.seq LIMIT 1;
        ELSE
            SELECT c.seq INTO head FROM leasehold_claim c
             WHERE c.id = substr(holder, 11) AND c.name IS NOT DISTINCT FROM line_name AND c.token IS NOT NULL;
        END IF;
        EXIT fast WHEN head IS NULL;

        IF leaves > 0 THEN
            FOR entry IN
                SELECT c.seq, c.id, c.weight, c.capacity, c.token IS NULL AS waits, c.id = ANY (leave_ids) AS is_released,
                       c.at_least > '0' AS has_minimum, CASE WHEN c.token IS NULL THEN at + c.ttl ELSE c.deadline END AS needed,
                       c.deadline > at AND c.deadline <= at + greatest(c.ttl, c.at_least) AS is_live
                  FROM leasehold_claim c WHERE c.name = line_name AND c.seq >= head ORDER BY c.seq
            LOOP
                -- The general function handles expiry, a clock that was set back, and the start and the end of a minimum hold.
                EXIT fast WHEN NOT entry.is_live OR entry.has_minimum AND entry.is_released AND NOT entry.waits;
                CONTINUE WHEN entry.is_released;
                taken := taken + entry.weight;
                EXIT WHEN taken > entry.capacity;
                EXIT fast WHEN entry.has_minimum AND entry.waits;
                first_seq := coalesce(first_seq, entry.seq);
                last_seq := entry.seq;
                new_holder := CASE WHEN entry.weight = entry.capacity THEN 'leasehold:' || entry.id ELSE shared END;
                needed := greatest(needed, entry.needed);
                granted := entry.waits;
                EXIT WHEN taken = entry.capacity;
            END LOOP;
            EXIT fast WHEN first_seq IS NULL;
            head := first_seq;
            FOR removed IN
                DELETE FROM leasehold_claim c WHERE c.id = ANY (leave_ids) AND c.name IS NOT DISTINCT FROM line_name RETURNING c.id
            LOOP
                leave_ids := array_remove(leave_ids, removed);
            END LOOP;
            -- If a join needs the general function below, that must not report the deleted claims as missing.
            leaves := cardinality(leave_ids);
            IF leaves > 0 THEN
                RETURN QUERY SELECT 'missing', '', NULL::bigint, NULL::bigint, unnest(leave_ids);
            END IF;
            IF granted THEN
                RETURN QUERY
                UPDATE leasehold_claim c SET token = c.seq
                 WHERE c.name = line_name AND c.seq BETWEEN head AND last_seq AND c.token IS NULL
                RETURNING 'heir', c.id, c.seq, NULL::bigint, c.peer;
            END IF;
            -- A previous holder may have had a long TTL, and other applications wait for the expiry. No waiter's deadline is
            -- more than waiting_ttl away.
            needed := least(until, greatest(needed, at + waiting_ttl));
            IF new_holder <> holder OR needed < until THEN
                until := needed;
                UPDATE distributed_locks l
                   SET owner_id = new_holder, expires_at = until, created_at = CASE new_holder WHEN holder THEN l.created_at ELSE at END
                 WHERE l.lock_name = line_name;
            END IF;
        END IF;
        IF joins = 0 THEN
            -- Commit asynchronously: a release that is lost in a crash only delays the next holder by one TTL.
            PERFORM set_config('synchronous_commit', 'off', true);
            RETURN;
        END IF;

        SELECT count(*) AS claims, min(c.deadline) AS first_end, max(c.seq) AS last, min(c.capacity) AS capacity,
               sum(c.weight) AS weight, max(c.weight) AS heaviest, bool_and(c.weight = c.capacity AND c.at_least = '0') AS whole,
               bool_or(c.token IS NOT NULL AND c.deadline > at + greatest(c.ttl, c.at_least)) AS far,
               EXISTS (SELECT FROM leasehold_claim k WHERE k.id = ANY (join_ids) AND k.name IS NOT DISTINCT FROM line_name) AS known
          INTO queue FROM leasehold_claim c WHERE c.name = line_name AND c.seq >= head;
        EXIT fast WHEN queue.known OR queue.first_end <= at OR queue.far OR queue.claims + joins > 10000
                    OR queue.capacity <> ANY (join_capacities)
                    OR queue.weight + join_weights[1] <= queue.capacity AND 0 < ANY (join_at_leasts);
        IF queue.whole THEN
            SELECT c.id INTO claim FROM leasehold_claim c WHERE c.name = line_name AND c.seq = queue.last;
        END IF;
        -- Most calls have one join, for which a loop costs half as much as a statement on sets.
        needed := until;
        FOR nth IN 1 .. joins LOOP
            -- Append to the queue even if the sequence was set back.
            queue.last := greatest(nextval('leasehold_token'), queue.last + 1);
            queue.weight := queue.weight + join_weights[nth];
            queue.heaviest := greatest(queue.heaviest, join_weights[nth]);
            queue.whole := queue.whole AND join_weights[nth] = queue.capacity AND join_at_leasts[nth] = 0;
            granted := queue.weight <= queue.capacity;
            ends := at + CASE WHEN granted THEN join_ttls[nth] * us ELSE least(join_ttls[nth] * us, waiting_ttl) END;
            INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                         token, revoked, owner, payload)
            VALUES (line_name, queue.last, join_ids[nth], me, queue.capacity, join_weights[nth], join_ttls[nth] * us,
                    join_at_leasts[nth] * us, at, ends, '-infinity', CASE WHEN granted THEN queue.last END, false,
                    join_owners[nth], join_payloads[nth]);
            kind := CASE WHEN granted THEN 'held' ELSE 'queued' END;
            number := CASE WHEN granted THEN queue.last ELSE queue.claims + nth - 1 END;
            span := extract(epoch FROM queue.first_end - at) * 1000000;
            whose := CASE WHEN queue.whole THEN claim || ':' || queue.last::text
                          ELSE queue.last::text || ' ' || ((queue.weight - queue.capacity + queue.heaviest - 1) / queue.heaviest)::text END;
            claim := join_ids[nth];
            RETURN NEXT;
            queue.first_end := least(queue.first_end, ends);
            IF needed < ends THEN
                needed := at + join_ttls[nth] * us; -- the full TTL, so that the next joins need no update
            END IF;
        END LOOP;
        IF needed > until THEN
            UPDATE distributed_locks l SET expires_at = needed WHERE l.lock_name = line_name;
        END IF;
        RETURN;
    END;
    RETURN QUERY
    SELECT * FROM leasehold_work(NULL, me, array_fill(line_name, ARRAY[joins]), join_ids, join_capacities, join_weights,
                                 join_ttls, join_at_leasts, join_owners, join_payloads, '{}', '{}', '{}',
                                 array_fill(line_name, ARRAY[leaves]), leave_ids, array_fill(0, ARRAY[leaves]));
END
$$;

