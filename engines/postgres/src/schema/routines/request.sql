-- Applies one request, unlocks its rows, and only then waits for the disk. So no request waits for another's flush, and those of
-- one lock share a flush.
--
-- `unchanged` is the client's check that this is still the server that it knows. `pooled_path` is the search_path for a session
-- that lacks leasehold's settings. If `trying`, the joins are tries, and there is nothing else. If `simple`, there are only joins
-- that meet the conditions of leasehold_lock. The result has an array for each column of leasehold_work's. Three more kinds mean
-- that nothing was done:
-- * changed: the client must check the server again.
-- * crowded: other requests of leasehold were ahead for too long.
-- * blocked: another transaction keeps a row locked.
CREATE OR REPLACE PROCEDURE leasehold_request(
    unchanged boolean, pooled_path text, simple boolean, trying boolean, me text,
    join_names text[], join_ids text[], join_capacities int[], join_weights int[], join_ttls bigint[],
    join_at_leasts bigint[], join_owners text[], join_payloads text[],
    refresh_names text[], refresh_ids text[], refresh_ttls bigint[],
    leave_names text[], leave_ids text[], leave_manners int[],
    INOUT kinds text[], INOUT claims text[], INOUT numbers bigint[], INOUT spans bigint[], INOUT whoses text[]
)
LANGUAGE plpgsql
AS $$
DECLARE
    durable CONSTANT text := coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on');
    names CONSTANT text[] := join_names || refresh_names;
    gate text := CASE WHEN names[1] = ALL (names) AND leave_ids = '{}' THEN names[1] END;
    waited boolean;
BEGIN
    IF NOT unchanged THEN
        kinds := '{changed}';
        RETURN;
    END IF;
    -- A procedure that commits cannot have SET clauses. The client needs the warning that a commit is only local.
    IF pooled_path IS NOT NULL THEN
        PERFORM set_config('search_path', pooled_path, true), set_config('lock_timeout', '20ms', true),
                set_config('exit_on_error', 'off', true), set_config('plan_cache_mode', 'force_generic_plan', true),
                set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
                set_config('jit', 'off', true), set_config('max_parallel_workers_per_gather', '0', true),
                set_config('client_min_messages', 'warning', true);
    END IF;
    BEGIN
        IF gate IS NOT NULL AND refresh_ids <> '{}' THEN
            -- Only holders skip the gate. A claim that is not in the queue has been removed, unless there is no queue.
            SELECT CASE WHEN coalesce(bool_and(token IS NULL), EXISTS (SELECT FROM leasehold_claim WHERE name = gate)) THEN gate END
              INTO gate FROM leasehold_claim WHERE id = ANY (refresh_ids);
        END IF;
        IF simple THEN
            -- A free lock needs no gate.
            waited := leasehold_enter(NULL);
            SELECT array_agg(kind), array_agg(claim), array_agg(number), array_agg(span), array_agg(whose)
              INTO kinds, claims, numbers, spans, whoses
              FROM leasehold_lock(CASE WHEN gate IS NULL AND NOT trying THEN me END, join_names, join_ids, join_capacities,
                                  join_weights, join_ttls, join_owners);
            -- The script of an earlier release has replaced leasehold_lock. That version draws no token in a subtransaction.
            -- PostgreSQL 12 and 13 need the cast.
            IF kinds[array_position(numbers, 0::bigint)] = 'held' THEN
                RAISE SQLSTATE 'LH004';
            END IF;
        END IF;
        IF simple AND kinds IS NULL AND gate IS NOT NULL AND NOT trying THEN
            PERFORM leasehold_turn(gate), leasehold_enter(gate);
            SELECT array_agg(kind), array_agg(claim), array_agg(number), array_agg(span), array_agg(whose)
              INTO kinds, claims, numbers, spans, whoses
              FROM leasehold_line(me, gate, join_ids, join_capacities, join_weights, join_ttls, '{0}', join_owners, '{NULL}', '{}');
        ELSIF NOT simple AND NOT trying THEN
            IF join_ids <> '{}' OR gate IS NOT NULL THEN
                waited := leasehold_enter(gate);
            END IF;
            SELECT array_agg(kind), array_agg(claim), array_agg(number), array_agg(span), array_agg(whose)
              INTO kinds, claims, numbers, spans, whoses
              FROM leasehold_work(false, me, join_names, join_ids, join_capacities, join_weights, join_ttls, join_at_leasts,
                                  join_owners, join_payloads, refresh_names, refresh_ids, refresh_ttls,
                                  leave_names, leave_ids, leave_manners);
        END IF;
        IF trying AND cardinality(claims) IS DISTINCT FROM cardinality(join_ids) THEN
            SELECT kinds || array_agg(kind), claims || array_agg(claim), numbers || array_agg(number), spans || array_agg(span),
                   whoses || array_agg(whose)
              INTO kinds, claims, numbers, spans, whoses
              FROM leasehold_try(claims, me, join_names, join_ids, join_capacities, join_weights, join_ttls,
                                 CASE WHEN simple THEN array_fill(0::bigint, ARRAY[cardinality(join_ids)]) ELSE join_at_leasts END,
                                 join_owners, join_payloads);
            PERFORM set_config('synchronous_commit', CASE WHEN kinds && '{held, heir}' THEN durable ELSE 'off' END, true);
        END IF;
    -- The server logs only errors that are not caught.
    EXCEPTION WHEN lock_not_available OR SQLSTATE 'LH003' OR SQLSTATE 'LH004' THEN
        kinds := ARRAY[CASE SQLSTATE WHEN 'LH003' THEN 'crowded' WHEN 'LH004' THEN 'changed' ELSE 'blocked' END];
        RETURN;
    END;

    -- One commit is enough for uncontended locks. A minimum hold that this call has granted to another claim must be durable
    -- before that claim's client can see it.
    IF kinds && '{held, queued, behind}' AND ('alone' = ALL (whoses)) IS NOT TRUE AND 'heir' <> ALL (kinds) THEN
        PERFORM set_config('synchronous_commit', 'off', true);
        COMMIT;
        -- A commit waits for all earlier WAL, on disk and on synchronous standbys, but only if its transaction has written some.
        -- This message is rolled back, so logical decoding never delivers it.
        PERFORM set_config('synchronous_commit', durable, true), set_config('exit_on_error', 'off', true);
        IF pooled_path IS NOT NULL THEN
            PERFORM set_config('client_min_messages', 'warning', true);
        END IF;
        BEGIN
            PERFORM pg_logical_emit_message(true, 'leasehold', ''::text);
            RAISE SQLSTATE 'LH002';
        EXCEPTION WHEN SQLSTATE 'LH002' THEN
        END;
    ELSIF (kinds && '{held, heir}') IS NOT TRUE THEN
        -- The reply promises nothing, so there is nothing to flush.
        PERFORM set_config('synchronous_commit', 'off', true);
    END IF;
END
$$;

