-- The same for leasehold_unlock, which it calls unless the lock is uncontended.
CREATE OR REPLACE FUNCTION leasehold_release(me text, wanted text, id text) RETURNS text[]
LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
BEGIN
    DELETE FROM distributed_locks l WHERE l.lock_name = wanted AND starts_with(l.owner_id, 'leasehold:' || id || ' ')
       AND NOT EXISTS (SELECT FROM leasehold_claim c WHERE c.name = wanted);
    IF FOUND THEN
        me := set_config('synchronous_commit', 'off', true); -- an assignment costs less than PERFORM
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT unnest(ARRAY[kind, claim, number::text, span::text, whose]) FROM leasehold_unlock(me, ARRAY[wanted], ARRAY[id]));
EXCEPTION WHEN lock_not_available THEN
    RETURN '{blocked, NULL, NULL, NULL, NULL}';
END
$$;

