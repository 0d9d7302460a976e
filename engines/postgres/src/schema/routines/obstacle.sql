-- Why a try cannot be granted. It only reads, and locks no row. `kind` is
-- * capacity: the lock has another capacity (`number`).
-- * refused: live claims, or another application, leave no room.
-- * waiting: the claim is in the queue already, and waits.
-- * known: the claim exists already, and a renewal must decide.
-- * NULL: a join must decide, because the claim fits or another one has expired.
CREATE OR REPLACE FUNCTION leasehold_obstacle(
    line_name text, try_id text, try_capacity int, try_weight int, OUT kind text, OUT number bigint
)
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    at CONSTANT timestamptz := clock_timestamp();
    holder text;
    until timestamptz;
    is_foreign boolean;
    fields text[];
    taken bigint;
    waits boolean; -- NULL if the claim is not in the queue
    stale boolean; -- whether a claim has expired, or the clock was set back
BEGIN
    SELECT l.owner_id, l.expires_at INTO holder, until FROM distributed_locks l WHERE l.lock_name = line_name;
    IF NOT FOUND OR until <= at THEN
        RETURN;
    END IF;
    is_foreign := holder LIKE 'leasehold:%' IS NOT TRUE;
    IF holder LIKE 'leasehold:% %' THEN
        fields := string_to_array(substr(holder, 11), ' ');
        number := fields[3];
        taken := fields[4];
        waits := CASE WHEN fields[1] = try_id THEN false END;
        stale := until > clock_timestamp() + fields[5]::bigint * interval '1 microsecond';
    ELSE
        SELECT min(c.capacity), sum(c.weight), bool_and(c.token IS NULL AND NOT c.revoked) FILTER (WHERE c.id = try_id),
               bool_or(c.deadline <= at OR c.token IS NOT NULL
                       AND (is_foreign OR c.deadline > clock_timestamp() + greatest(c.ttl, c.at_least)))
          INTO number, taken, waits, stale FROM leasehold_claim c WHERE c.name = line_name;
    END IF;
    kind := CASE WHEN waits AND NOT stale THEN 'waiting'
                 WHEN waits IS NOT NULL THEN 'known'
                 WHEN stale THEN NULL
                 WHEN number <> try_capacity THEN 'capacity'
                 WHEN is_foreign OR taken + try_weight > try_capacity THEN 'refused' END;
END
$$;

