-- The general function: applies a batch of leaves, joins and renewals, in that order, in the caller's transaction. A batch
-- names each claim at most once. `me` is the caller's notification channel, and durations are in microseconds.
--
-- The row lock in distributed_locks protects the queue of that name. A name whose row another transaction has locked is
-- skipped and reported as 'busy'. A batch with only one name waits 20 ms for a row of leasehold's, and tries the fast paths,
-- unless `patient` is NULL.
--
-- The result has these rows, by `kind`. `claim` is a claim's id.
-- * held: the claim holds the lock, and `number` is its token. `whose` is 'alone' if this call has stored it in owner_id.
-- * queued: `number` claims are ahead of it, and the first of their deadlines is `span` microseconds away. If all are
--   exclusive and have no minimum hold, `whose` is `PREVIOUS_ID:SEQ`. Otherwise it is `SEQ HANDOFFS`, where HANDOFFS is
--   the least number of releases before this claim fits.
-- * behind: like queued, while another application holds the lock.
-- * heir: this call has granted the lock to another waiter. `number` is its token, and `whose` the channel to notify.
-- * full, capacity: the join is refused, because the queue is full or the lock has another capacity (`number`).
-- * busy: another transaction has locked the row of the name `whose`.
-- * missing: a leave has not found the claim `whose`. `claim` is empty.
CREATE OR REPLACE FUNCTION leasehold_work(
    patient boolean, me text,
    join_names text[], join_ids text[], join_capacities int[], join_weights int[], join_ttls bigint[],
    join_at_leasts bigint[], join_owners text[], join_payloads text[],
    refresh_names text[], refresh_ids text[], refresh_ttls bigint[],
    leave_names text[], leave_ids text[], leave_manners int[] -- 0 release, 1 revoke, 2 evict
) RETURNS TABLE (kind text, claim text, number bigint, span bigint, whose text)
LANGUAGE plpgsql
SET search_path FROM CURRENT
SET lock_timeout = '500ms'
SET exit_on_error = off
SET row_security = on
-- Force index scans: the tables may be empty when a plan is cached and large when it is used.
SET plan_cache_mode = force_generic_plan
SET enable_indexscan = on
SET enable_nestloop = on
SET enable_seqscan = off
-- A bitmap scan does not mark the index entries of dead rows, so later scans would visit them again.
SET enable_bitmapscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET jit = off
SET max_parallel_workers_per_gather = 0
AS $$
#variable_conflict use_column
DECLARE
    us CONSTANT interval := '1 microsecond';
    waiting_ttl CONSTANT bigint := 5000000;
    queue_max CONSTANT int := 10000;
    shared CONSTANT text := 'leasehold:shared';
    received CONSTANT timestamptz := clock_timestamp();
    far_off CONSTANT timestamptz := received + interval '1 year'; -- stands in for a NULL or infinite expiry
    at timestamptz;
    wanted text[];
    holder text;
    head bigint; -- the first holder's seq
    holders int; -- how many of the renewed claims hold the lock
    waiters int;
    expiry timestamptz;
    answered int;
    -- Parallel arrays with one element for each locked row: its values before this call (old_*) and now.
    names text[];
    missing text[];
    old_owners text[];
    old_ends timestamptz[];
    owners text[];
    ends timestamptz[];
    new_names text[];
    new_owners text[];
    new_ends timestamptz[];
    blocked text[]; -- names that another application holds
    pause_end timestamptz;
    died text[] := '{}'; -- ids of the claims that were found expired or lost
    dead bigint;
    far bigint;
    waiting boolean; -- whether any claim waits
    calm boolean := true; -- true while no row of distributed_locks needs an update
    new_rows bigint;
    removed text[];
    alone bigint := 0; -- joins that were granted at once on an empty queue
    joined bigint := 0; -- all joins that added a claim
    heirs text[]; -- waiting claims that this call grants the lock
    heir_tokens bigint[];
    heir_peers text[];
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'leasehold needs the isolation level read committed' USING ERRCODE = 'LH001';
    END IF;
    -- Shared while drawing tokens. A client takes this advisory lock exclusively to advance the sequence.
    IF join_ids <> '{}' THEN
        PERFORM pg_advisory_xact_lock_shared(7810774602817235315);
    END IF;

    -- Every grant and renewal must be durable, because the client relies on it until its deadline.
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;

    wanted := ARRAY(SELECT DISTINCT n FROM unnest(join_names || refresh_names || leave_names) n);
    <<single>> BEGIN
        EXIT single WHEN cardinality(wanted) <> 1 OR patient IS NOT FALSE;
        PERFORM set_config('lock_timeout', '20ms', true);
        IF NOT leasehold_turn(wanted[1]) THEN
            PERFORM FROM distributed_locks WHERE lock_name = wanted[1] AND owner_id LIKE 'leasehold:%' FOR UPDATE;
            EXIT single;
        END IF;
        IF refresh_ids <> '{}' AND leave_ids = '{}' THEN
            SELECT count(token), count(*) - count(token) INTO holders, waiters
              FROM leasehold_claim WHERE id = ANY (refresh_ids) AND name IS NOT DISTINCT FROM wanted[1];
        END IF;
        -- Fast path for renewals of holders.
        IF holders = cardinality(refresh_ids) AND join_ids = '{}' THEN
            -- While the gate is taken, the row is probably locked by a waiter. A retry would only meet the next one.
            IF NOT pg_try_advisory_xact_lock(hashtextextended(wanted[1], 7810774602817235315)) THEN
                PERFORM set_config('lock_timeout', '200ms', true);
            END IF;
            SELECT owner_id INTO holder FROM distributed_locks WHERE lock_name = wanted[1] FOR UPDATE;
            at := clock_timestamp();
            -- The general path removes another holder that has expired, and grants its share.
            EXIT single WHEN holder = shared AND (
                SELECT deadline <= at FROM leasehold_claim WHERE name = wanted[1] AND (token IS NULL OR deadline <= at)
                 ORDER BY seq LIMIT 1);
            RETURN QUERY
            UPDATE leasehold_claim c SET deadline = greatest(deadline, at + q.ttl * us), ttl = greatest(c.ttl, q.ttl * us)
              FROM unnest(refresh_ids, refresh_ttls) q (id, ttl)
             WHERE c.id = ANY (refresh_ids) AND c.name IS NOT DISTINCT FROM wanted[1] AND c.id = q.id
               AND token IS NOT NULL AND NOT revoked AND holder IN (shared, 'leasehold:' || c.id)
               AND deadline > at AND deadline <= at + greatest(c.ttl, at_least)
            RETURNING 'held', c.id, token, NULL::bigint, NULL::text;
            GET DIAGNOSTICS answered = ROW_COUNT;
            EXIT single WHEN answered < holders;
            UPDATE distributed_locks SET expires_at = greatest(expires_at, at + (SELECT max(t) FROM unnest(refresh_ttls) t) * us)
             WHERE lock_name = wanted[1];
            RETURN;
        END IF;
        -- Fast path for renewals of waiters. It does not keep the row locked while it reads the queue.
        <<renewal>> BEGIN
            EXIT renewal WHEN waiters IS DISTINCT FROM cardinality(refresh_ids);
            -- A join in this batch needs the row in distributed_locks. To avoid deadlocks, lock it before the claims' rows
            -- and after the advisory lock that orders joins.
            IF join_ids <> '{}' THEN
                PERFORM pg_advisory_xact_lock(hashtextextended(wanted[1], 7810774602817235315));
                PERFORM FROM distributed_locks WHERE lock_name = wanted[1] FOR UPDATE;
            END IF;
            -- Lock the row briefly, so that later transactions read a later clock. None of them shortens expires_at to less
            -- than waiting_ttl, so it covers the renewed deadlines even before those are committed.
            BEGIN
                SELECT owner_id, expires_at INTO holder, expiry FROM distributed_locks WHERE lock_name = wanted[1]
                   FOR NO KEY UPDATE;
                at := clock_timestamp();
                IF holder = shared THEN
                    SELECT CASE WHEN token IS NOT NULL THEN seq END INTO head FROM leasehold_claim WHERE name = wanted[1]
                     ORDER BY seq LIMIT 1;
                ELSE
                    SELECT seq INTO head FROM leasehold_claim
                     WHERE id = substr(holder, 11) AND name IS NOT DISTINCT FROM wanted[1] AND starts_with(holder, 'leasehold:')
                       AND token IS NOT NULL;
                END IF;
                IF head IS NULL OR expiry >= at + waiting_ttl * us THEN
                    RAISE SQLSTATE 'LH002'; -- unlocks the row
                END IF;
                UPDATE distributed_locks SET expires_at = greatest(expiry, at + (SELECT max(t) FROM unnest(refresh_ttls) t) * us)
                 WHERE lock_name = wanted[1];
            EXCEPTION WHEN SQLSTATE 'LH002' THEN
            END;
            EXIT renewal WHEN head IS NULL;
            UPDATE leasehold_claim c
               SET deadline = greatest(deadline, at + least(q.ttl, waiting_ttl) * us), ttl = greatest(c.ttl, q.ttl * us)
              FROM unnest(refresh_ids, refresh_ttls) q (id, ttl)
             WHERE c.id = ANY (refresh_ids) AND c.name IS NOT DISTINCT FROM wanted[1] AND c.id = q.id
               AND token IS NULL AND NOT revoked AND deadline > at;
            -- Count the claims ahead of each renewed one. Each scan starts at the previous renewed claim, so the queue is
            -- read only once.
            RETURN QUERY
            SELECT 'queued', id, ahead::bigint, (extract(epoch FROM first_end - at) * 1000000)::bigint, place
              FROM (SELECT q.id, q.waits, sum(s.claims) OVER queue AS ahead, min(s.first_end) OVER queue AS first_end,
                           CASE WHEN q.whole AND bool_and(s.whole) OVER queue
                                THEN (SELECT id FROM leasehold_claim WHERE name = wanted[1] AND seq = s.last) || ':' || q.seq
                                ELSE q.seq || ' ' || ceil((sum(s.weight) OVER queue + q.weight - q.capacity)
                                                          / greatest(max(s.heaviest) OVER queue, q.weight))
                           END AS place, bool_or(s.far) OVER queue AS far
                      FROM (SELECT id, seq, weight, capacity, lag(seq, 1, head) OVER (ORDER BY seq) AS since,
                                   token IS NULL AND NOT revoked AND deadline > at AS waits,
                                   weight = capacity AND at_least = '0' AS whole
                              FROM leasehold_claim WHERE id = ANY (refresh_ids) AND name IS NOT DISTINCT FROM wanted[1]) q,
                           LATERAL (SELECT count(*) AS claims, min(deadline) AS first_end, max(seq) AS last,
                                           bool_and(weight = capacity AND at_least = '0') AS whole,
                                           sum(weight) AS weight, max(weight) AS heaviest,
                                           bool_or(token IS NOT NULL AND deadline > clock_timestamp() + greatest(ttl, at_least)) AS far
                                      FROM leasehold_claim WHERE name = wanted[1] AND seq >= q.since AND seq < q.seq) s
                    WINDOW queue AS (ORDER BY q.seq)) l
             WHERE waits AND first_end > at AND NOT l.far;
            GET DIAGNOSTICS answered = ROW_COUNT;
            -- A missing result row means that a claim has expired or been granted. The general path then returns a second
            -- set of rows, which the client uses instead.
            EXIT renewal WHEN answered < cardinality(refresh_ids);
            IF join_ids = '{}' THEN
                RETURN;
            END IF;
            SELECT '{}', '{}', '{}' INTO refresh_names, refresh_ids, refresh_ttls;
        END;
        IF refresh_names = '{}' AND 0 = ALL (leave_manners) THEN
            RETURN QUERY
            SELECT * FROM leasehold_line(me, wanted[1], join_ids, join_capacities, join_weights, join_ttls, join_at_leasts,
                                         join_owners, join_payloads, leave_ids);
            RETURN;
        END IF;
        PERFORM FROM distributed_locks WHERE lock_name = wanted[1] FOR UPDATE;
    END;
    PERFORM set_config('lock_timeout', '500ms', true);

    -- Lock the row of each name.
    SELECT array_agg(lock_name), array_agg(owner_id), array_agg(expires_at)
      INTO names, old_owners, old_ends
      FROM (SELECT lock_name, coalesce(owner_id, '?') AS owner_id, least(coalesce(expires_at, 'infinity'), far_off) AS expires_at
              FROM distributed_locks WHERE lock_name = ANY (wanted) FOR UPDATE SKIP LOCKED) r;
    names := coalesce(names, '{}');
    owners := old_owners;
    ends := old_ends;
    IF cardinality(names) <> cardinality(wanted) THEN
        -- Insert the missing rows, with the first joining claim as the owner, which is usually right. An insert can wait
        -- for another transaction that inserts the same name, so insert in name order to avoid deadlocks. That transaction
        -- may stay open for hours, so after a timeout insert the names one by one, and skip only the blocked ones.
        missing := ARRAY(SELECT n FROM (SELECT unnest(wanted) EXCEPT SELECT unnest(names)) x (n) ORDER BY n COLLATE "C");
        PERFORM set_config('lock_timeout', '20ms', true);
        FOR nth IN 0 .. CASE cardinality(missing) WHEN 1 THEN 0 ELSE cardinality(missing) END LOOP
            IF nth = 1 THEN
                PERFORM set_config('lock_timeout', '1ms', true);
            END IF;
            BEGIN
                WITH put AS (
                    INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at)
                    SELECT m.n, coalesce(CASE WHEN j.capacity = j.weight THEN 'leasehold:' || j.id ELSE shared END, ''),
                           coalesce(received + greatest(j.ttl, j.at_least) * us, '-infinity'), received
                      FROM unnest(CASE nth WHEN 0 THEN missing ELSE missing[nth:nth] END) m (n) LEFT JOIN (
                          SELECT DISTINCT ON (name) *
                            FROM unnest(join_names, join_ids, join_capacities, join_weights, join_ttls, join_at_leasts)
                                 WITH ORDINALITY j (name, id, capacity, weight, ttl, at_least, nth)
                           ORDER BY name, nth
                      ) j ON j.name = m.n
                     ORDER BY m.n COLLATE "C"
                    ON CONFLICT (lock_name) DO NOTHING
                    RETURNING lock_name, owner_id, expires_at
                )
                SELECT array_agg(lock_name), array_agg(owner_id), array_agg(expires_at)
                  INTO new_names, new_owners, new_ends FROM put;
                IF new_names IS NOT NULL THEN
                    names := names || new_names;
                    old_owners := old_owners || array_fill(NULL::text, ARRAY[cardinality(new_names)]);
                    old_ends := old_ends || array_fill('-infinity'::timestamptz, ARRAY[cardinality(new_names)]);
                    owners := owners || new_owners;
                    ends := ends || new_ends;
                END IF;
                EXIT WHEN nth = 0;
            EXCEPTION WHEN lock_not_available THEN
                NULL;
            END;
        END LOOP;
        PERFORM set_config('lock_timeout', '500ms', true);
    END IF;
    IF cardinality(names) < cardinality(wanted) THEN
        RETURN QUERY SELECT 'busy', NULL::text, NULL::bigint, NULL::bigint, n
                       FROM (SELECT unnest(wanted) EXCEPT SELECT unnest(names)) x (n);
        SELECT array_agg(name), array_agg(id), array_agg(capacity), array_agg(weight), array_agg(ttl),
               array_agg(at_least), array_agg(owner), array_agg(payload)
          INTO join_names, join_ids, join_capacities, join_weights, join_ttls, join_at_leasts, join_owners, join_payloads
          FROM unnest(join_names, join_ids, join_capacities, join_weights, join_ttls, join_at_leasts, join_owners,
               join_payloads) j (name, id, capacity, weight, ttl, at_least, owner, payload)
         WHERE name = ANY (names);
        SELECT array_agg(name), array_agg(id), array_agg(ttl) INTO refresh_names, refresh_ids, refresh_ttls
          FROM unnest(refresh_names, refresh_ids, refresh_ttls) r (name, id, ttl) WHERE name = ANY (names);
        SELECT array_agg(name), array_agg(id), array_agg(manner) INTO leave_names, leave_ids, leave_manners
          FROM unnest(leave_names, leave_ids, leave_manners) l (name, id, manner) WHERE name = ANY (names);
    END IF;
    -- Read the clock after locking, so that it is later than for the previous transaction on these rows.
    at := clock_timestamp();

    -- Move each uncontended claim that is stored in owner_id to leasehold_claim.
    IF old_owners::text LIKE '%leasehold:% %' THEN
        -- Any claims already there waited for another application, and were overtaken just as its row was deleted.
        DELETE FROM leasehold_claim c USING distributed_locks l
         WHERE l.lock_name = ANY (names) AND l.owner_id LIKE 'leasehold:% %' AND c.name = l.lock_name;
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                     token, revoked, owner)
        SELECT l.lock_name, r[2]::bigint, r[1], '', r[3]::int, r[4]::int, r[5]::bigint * us, '0', l.created_at, l.expires_at,
               '-infinity', r[2]::bigint, false, r[6]
          -- No backslashes: their meaning depends on standard_conforming_strings.
          FROM distributed_locks l,
               regexp_match(l.owner_id, '^leasehold:([0-9a-f]+) ([0-9]+) ([0-9]+) ([0-9]+) ([0-9]+) (.*)$') r
         WHERE l.lock_name = ANY (names) AND r IS NOT NULL;
        old_owners := ARRAY(SELECT CASE WHEN o LIKE 'leasehold:% %' THEN split_part(o, ' ', 1) ELSE o END
                              FROM unnest(old_owners) WITH ORDINALITY r (o, nth) ORDER BY nth);
        calm := false;
    END IF;

    -- Count the claims to remove: expired ones, and holders whose row was deleted or taken over. Also count deadlines that
    -- are further away than the claim's TTL allows, which means that the clock was set back.
    SELECT coalesce(array_agg(r.name)
                        FILTER (WHERE r.until > at AND NOT c.held AND NOT starts_with(r.owner, 'leasehold:')), '{}'),
           coalesce(sum(c.dead), 0), coalesce(sum(c.far), 0), coalesce(bool_or(c.waiting), false)
      INTO blocked, dead, far, waiting
      FROM unnest(names, old_owners, old_ends) r (name, owner, until)
     CROSS JOIN LATERAL (
         SELECT coalesce(bool_or(token IS NOT NULL AND NOT gone), false) AS held, count(*) FILTER (WHERE gone) AS dead,
                count(*) FILTER (WHERE deadline > at + greatest(ttl, at_least) AND NOT gone) AS far,
                coalesce(bool_or(token IS NULL AND NOT gone), false) AS waiting
           FROM (SELECT *, deadline <= at OR token IS NOT NULL AND r.owner IS DISTINCT FROM 'leasehold:' || id
                              AND r.owner IS DISTINCT FROM shared AS gone
                   FROM leasehold_claim WHERE name = r.name) x
     ) c;
    IF dead > 0 THEN
        WITH buried AS (
            DELETE FROM leasehold_claim c USING unnest(names, old_owners) r (name, owner)
             WHERE c.name = r.name
               AND (c.deadline <= at OR c.token IS NOT NULL AND r.owner IS DISTINCT FROM 'leasehold:' || c.id
                                    AND r.owner IS DISTINCT FROM shared)
            RETURNING c.id
        )
        SELECT coalesce(array_agg(id), '{}') INTO died FROM buried;
        -- A waiter that looked expired is not deleted if the fast path has just renewed it.
        waiting := waiting OR cardinality(died) < dead;
        calm := false;
    END IF;
    IF far > 0 THEN
        UPDATE leasehold_claim c SET deadline = least(deadline, at + greatest(ttl, at_least)),
                                     keep_until = least(keep_until, at + at_least)
         WHERE c.name = ANY (names) AND deadline > at + greatest(ttl, at_least);
        calm := false;
    END IF;

    -- After the tables were lost, a lock that looks free may have a holder. The pause holds it as another application would.
    SELECT keep_until INTO pause_end FROM leasehold_claim WHERE name = chr(1) || 'pause' AND keep_until > at;
    IF FOUND THEN
        WITH paused AS (
            UPDATE distributed_locks l SET owner_id = 'leasehold pause (lost tables)', expires_at = pause_end, created_at = at
             WHERE l.lock_name = ANY (names) AND l.lock_name <> ALL (blocked)
               AND NOT EXISTS (SELECT FROM leasehold_claim c WHERE c.name = l.lock_name AND c.token IS NOT NULL)
            RETURNING l.lock_name::text
        )
        SELECT blocked || ARRAY(TABLE paused) INTO blocked;
        old_owners := array_replace(old_owners, NULL, '');
        old_ends := array_fill(pause_end, ARRAY[cardinality(names)]);
    END IF;

    IF leave_ids <> '{}' THEN
        WITH deleted AS (
            DELETE FROM leasehold_claim c USING unnest(leave_names, leave_ids, leave_manners) l (name, id, manner)
             WHERE c.name = l.name AND c.id = l.id
               AND NOT (l.manner = 1 OR l.manner = 0 AND c.keep_until > at)
            RETURNING c.id
        )
        SELECT array_agg(id) INTO removed FROM deleted;
        IF cardinality(removed) IS DISTINCT FROM cardinality(leave_ids) THEN
            RETURN QUERY
            WITH kept AS (
                UPDATE leasehold_claim c SET revoked = true, deadline = CASE l.manner WHEN 0 THEN keep_until ELSE deadline END
                  FROM unnest(leave_names, leave_ids, leave_manners) l (name, id, manner)
                 WHERE c.name = l.name AND c.id = l.id
                RETURNING c.id
            )
            SELECT 'missing', '', NULL::bigint, NULL::bigint, id
              FROM (SELECT unnest(leave_ids) EXCEPT SELECT unnest(removed) EXCEPT SELECT id FROM kept) x (id);
        END IF;
        calm := false;
    END IF;

    -- Add the joining claims. The only claim of a new queue is granted at once, until its row's expires_at.
    IF join_ids <> '{}' THEN
        WITH put AS (
            INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                         token, revoked, owner, payload)
            SELECT name, seq, id, me, capacity, weight, ttl * us, at_least * us, at,
                   CASE WHEN alone THEN until ELSE at + least(ttl, waiting_ttl) * us END,
                   CASE WHEN alone AND at_least > 0 THEN received + at_least * us ELSE '-infinity' END,
                   CASE WHEN alone THEN seq END, false, owner, payload
              FROM (
                  -- Append to the queue even if the sequence was set back.
                  SELECT j.*, greatest(nextval('leasehold_token'), j.last + j.place) AS seq, r.until,
                         r.mark IS NOT NULL AND j.rivals = 0 AND j.others = 1 AS alone
                    FROM (
                        SELECT j.*, q.rivals, q.last, first_value(coalesce(q.current, j.capacity)) OVER line AS current,
                               row_number() OVER line AS place, count(*) OVER (PARTITION BY j.name) AS others
                          FROM unnest(join_names, join_ids, join_capacities, join_weights, join_ttls, join_at_leasts,
                                      join_owners, join_payloads) WITH ORDINALITY
                                   j (name, id, capacity, weight, ttl, at_least, owner, payload, nth)
                         CROSS JOIN LATERAL (
                             SELECT count(*) AS rivals, max(c.seq) AS last, min(c.capacity) AS current,
                                    bool_or(c.id = j.id) AS known
                               FROM leasehold_claim c WHERE c.name = j.name
                         ) q
                         WHERE q.known IS NOT TRUE AND j.id <> ALL (died)
                        WINDOW line AS (PARTITION BY j.name ORDER BY nth)
                         ORDER BY nth
                    ) j
                    LEFT JOIN unnest(names, owners, old_owners, ends) r (name, mark, old, until)
                      ON r.name = j.name AND r.old IS NULL
                         AND r.mark = CASE WHEN j.capacity = j.weight THEN 'leasehold:' || j.id ELSE shared END
                   WHERE j.capacity = j.current AND j.rivals + j.place <= queue_max
              ) j
            RETURNING token
        )
        SELECT count(token), count(*) INTO alone, joined FROM put;
        waiting := waiting OR joined > alone;
    END IF;
    new_rows := (SELECT count(*) FROM unnest(old_owners) o (owner) WHERE owner IS NULL);
    calm := calm AND alone = new_rows AND alone = coalesce(cardinality(join_ids), 0)
            AND coalesce(cardinality(refresh_ids), 0) = 0;

    -- Grant the lock to waiters in queue order, as far as the capacity allows.
    IF waiting THEN
        WITH line AS (
            SELECT name, seq, token, capacity, sum(weight) OVER (PARTITION BY name ORDER BY seq) AS taken
              FROM leasehold_claim WHERE name = ANY (names) AND name <> ALL (blocked)
        ), let_in AS (
            UPDATE leasehold_claim c
               SET token = f.token,
                   keep_until = CASE WHEN at_least > '0' THEN at + at_least ELSE keep_until END,
                   deadline = CASE WHEN at_least > '0' THEN greatest(deadline, at + at_least) ELSE deadline END
              FROM (SELECT name, seq, seq AS token FROM line WHERE token IS NULL AND taken <= capacity) f
             WHERE c.name = f.name AND c.seq = f.seq
            RETURNING c.id, c.token, c.peer
        )
        SELECT array_agg(id), array_agg(l.token), array_agg(peer) INTO heirs, heir_tokens, heir_peers FROM let_in l;
    END IF;

    -- Renew the claims that this batch refreshes or joins.
    IF refresh_ids <> '{}' OR alone < cardinality(join_ids) THEN
        UPDATE leasehold_claim c
           SET deadline = greatest(deadline, at + CASE WHEN token IS NULL THEN least(q.ttl, waiting_ttl) ELSE q.ttl END * us),
               ttl = greatest(c.ttl, q.ttl * us)
          FROM (SELECT * FROM unnest(refresh_names, refresh_ids, refresh_ttls)
                UNION ALL SELECT * FROM unnest(join_names, join_ids, join_ttls)) q (name, id, ttl)
         WHERE c.name = q.name AND c.id = q.id AND NOT revoked;
    END IF;

    -- Write the current holder and expiry to distributed_locks, and delete the rows of empty queues.
    IF NOT calm THEN
        WITH want AS (
            SELECT r.name, r.was, r.was_until, c.owner, c.until
              FROM unnest(names, owners, ends) r (name, was, was_until)
             CROSS JOIN LATERAL (
                 SELECT CASE WHEN bool_or(weight = capacity) FILTER (WHERE token IS NOT NULL)
                             THEN 'leasehold:' || min(id) FILTER (WHERE token IS NOT NULL) ELSE shared END AS owner,
                        -- Leave room for a waiter's renewal that the fast path has not committed yet.
                        greatest(max(deadline),
                                 CASE WHEN bool_or(token IS NULL) THEN least(r.was_until, at + waiting_ttl * us) END) AS until
                   FROM leasehold_claim WHERE name = r.name
             ) c
             WHERE r.name <> ALL (blocked)
        ), gone AS (
            DELETE FROM distributed_locks l USING want w WHERE l.lock_name = w.name AND w.until IS NULL
        )
        UPDATE distributed_locks l
           SET owner_id = w.owner, expires_at = w.until,
               created_at = CASE split_part(l.owner_id, ' ', 1) WHEN w.owner THEN created_at ELSE at END
          FROM want w
         WHERE l.lock_name = w.name AND w.until IS NOT NULL
           AND (w.owner <> w.was OR w.until <> w.was_until);
    END IF;

    -- A batch that only ends claims commits asynchronously: losing it in a crash only delays the next holder by one TTL.
    IF heirs IS NULL AND coalesce(cardinality(join_ids), 0) + coalesce(cardinality(refresh_ids), 0) = 0 THEN
        PERFORM set_config('synchronous_commit', 'off', true);
    END IF;

    -- Return the state of each claim that joined or was refreshed. A claim without a result row no longer exists.
    IF waiting THEN
        RETURN QUERY
        WITH line AS (
            SELECT name, id, token, revoked, row_number() OVER queue - 1 AS ahead,
                   min(deadline) OVER (queue ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS first_end,
                   coalesce(CASE WHEN bool_and(weight = capacity AND at_least = '0') OVER queue
                                 THEN lag(id) OVER queue || ':' || seq END,
                            seq || ' ' || ceil((sum(weight) OVER queue - capacity)::numeric / max(weight) OVER queue)) AS place
              FROM leasehold_claim WHERE name = ANY (names)
            WINDOW queue AS (PARTITION BY name ORDER BY seq)
        ), other AS (
            SELECT name, until FROM unnest(names, old_ends) r (name, until) WHERE name = ANY (blocked)
        )
        SELECT CASE WHEN l.token IS NOT NULL THEN 'held' WHEN o.name IS NULL THEN 'queued' ELSE 'behind' END, l.id,
               coalesce(l.token, l.ahead + CASE WHEN o.name IS NULL THEN 0 ELSE 1 END),
               (extract(epoch FROM least(l.first_end, o.until) - at) * 1000000)::bigint, l.place
          FROM line l LEFT JOIN other o ON o.name = l.name
         WHERE NOT l.revoked AND l.id = ANY (refresh_ids || join_ids);
        RETURN QUERY
        SELECT 'heir', h.id, h.token, NULL::bigint, h.peer FROM unnest(heirs, heir_tokens, heir_peers) h (id, token, peer)
         WHERE h.id <> ALL (coalesce(refresh_ids || join_ids, '{}'));
    ELSIF coalesce(cardinality(join_ids), 0) + coalesce(cardinality(refresh_ids), 0) > 0 THEN
        RETURN QUERY
        SELECT 'held', c.id, c.token, NULL::bigint, NULL::text
          FROM (SELECT * FROM unnest(refresh_names, refresh_ids) UNION ALL SELECT * FROM unnest(join_names, join_ids))
                   q (name, id)
          JOIN leasehold_claim c ON c.name = q.name AND c.id = q.id
         WHERE NOT c.revoked;
    END IF;
    IF joined < cardinality(join_ids) THEN
        RETURN QUERY
        SELECT CASE WHEN q.current = j.capacity THEN 'full' ELSE 'capacity' END, j.id, q.current::bigint, NULL::bigint,
               NULL::text
          FROM unnest(join_names, join_ids, join_capacities) j (name, id, capacity)
         CROSS JOIN LATERAL (
             SELECT min(c.capacity) AS current, bool_or(c.id = j.id) AS known FROM leasehold_claim c WHERE c.name = j.name
         ) q
         WHERE q.known IS FALSE AND j.id <> ALL (died);
    END IF;
END
$$;

