-- Whether the lock has a queue in leasehold_claim. If many clients are joining it, this also raises the caller's lock_timeout.
CREATE OR REPLACE FUNCTION leasehold_turn(line_name text) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
    last_join timestamptz;
BEGIN
    SELECT (SELECT c.joined FROM leasehold_claim c WHERE c.name = line_name ORDER BY c.seq DESC LIMIT 1) INTO last_join
      FROM distributed_locks l
     WHERE l.lock_name = line_name AND l.owner_id LIKE 'leasehold:%' AND l.owner_id NOT LIKE 'leasehold:% %';
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    -- Wait longer right after a join: the row is then probably locked by a burst of short transactions, not by a long one.
    IF clock_timestamp() - last_join BETWEEN '0' AND '50 ms' THEN
        PERFORM set_config('lock_timeout', '200ms', true);
    END IF;
    RETURN true;
END
$$;

