-- Grants or refuses claims one by one, except those in `answered`. It returns the rows of leasehold_work, with 'refused' in place
-- of 'queued' and 'behind'. Callers sort the claims by name. Only the tries of a single lock wait for its row, because with
-- several locks that could deadlock. After a name is reported as busy, its other tries are skipped too, because the client repeats them.
CREATE OR REPLACE FUNCTION leasehold_try(
    answered text[], me text, names text[], ids text[], capacities int[], weights int[], ttls bigint[], at_leasts bigint[],
    owners text[], payloads text[]
) RETURNS TABLE (kind text, claim text, number bigint, span bigint, whose text)
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    gate CONSTANT text := CASE WHEN names[1] = ALL (names) THEN names[1] END;
    obstacle record;
    busy text;
    waits boolean;
    joined int;
    renewed int;
BEGIN
    FOR nth IN 1 .. cardinality(ids) LOOP
        CONTINUE WHEN ids[nth] = ANY (answered) OR names[nth] = busy;
        obstacle := leasehold_obstacle(names[nth], ids[nth], capacities[nth], weights[nth]);
        IF obstacle.kind IS NULL THEN
            -- After a wait at the gate, another try has probably won.
            IF leasehold_enter(gate) THEN
                obstacle := leasehold_obstacle(names[nth], ids[nth], capacities[nth], weights[nth]);
            END IF;
        END IF;
        IF obstacle.kind IN ('capacity', 'refused') THEN
            kind := obstacle.kind;
            claim := ids[nth];
            number := obstacle.number;
            RETURN NEXT;
            CONTINUE;
        END IF;

        -- From here on the row is locked, so no other transaction grants the claim or sees it wait.
        waits := false;
        IF obstacle.kind = 'waiting' THEN
            PERFORM FROM distributed_locks l WHERE l.lock_name = gate FOR UPDATE;
            waits := FOUND AND EXISTS (SELECT FROM leasehold_claim c WHERE c.id = ids[nth] AND c.name IS NOT DISTINCT FROM gate
                                                                       AND c.token IS NULL AND NOT c.revoked);
        END IF;
        IF NOT waits THEN
            -- One of the two slices is empty.
            joined := CASE WHEN obstacle.kind IS NULL THEN nth ELSE 0 END;
            renewed := nth - joined;
            FOR kind, claim, number, span, whose IN
                SELECT * FROM leasehold_work(
                    CASE WHEN gate IS NOT NULL THEN false END, me, names[nth:joined], ids[nth:joined], capacities[nth:joined],
                    weights[nth:joined], ttls[nth:joined], at_leasts[nth:joined], owners[nth:joined], payloads[nth:joined],
                    names[nth:renewed], ids[nth:renewed], ttls[nth:renewed], '{}', '{}', '{}')
            LOOP
                waits := waits OR kind IN ('queued', 'behind');
                CONTINUE WHEN kind IN ('queued', 'behind');
                IF kind = 'busy' THEN
                    busy := whose;
                ELSIF kind = 'full' THEN
                    kind := coalesce((leasehold_obstacle(names[nth], claim, capacities[nth], weights[nth])).kind, kind);
                END IF;
                RETURN NEXT;
            END LOOP;
        END IF;
        IF waits THEN
            RETURN QUERY SELECT * FROM leasehold_line(me, names[nth], '{}', '{}', '{}', '{}', '{}', '{}', '{}', ids[nth:nth]);
            kind := 'refused';
            claim := ids[nth];
            RETURN NEXT;
        END IF;
    END LOOP;
END
$$;

