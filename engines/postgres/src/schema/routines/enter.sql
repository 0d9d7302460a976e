-- leasehold_request is the general entry point, and the three functions before it are its parts. Nothing above calls
-- them, so a role that may not execute them can still take locks.

-- Takes the advisory locks that a join needs, and returns whether it had to wait. It raises LH003 after 200 ms.
--
-- The first lock is shared while drawing tokens. The second, unless the name is NULL, is the lock's gate. Joins and the renewals
-- of waiters pass the gate before they lock the row. So however many arrive, other requests wait behind at most one of them.
CREATE OR REPLACE FUNCTION leasehold_enter(line_name text) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
    tokens CONSTANT bigint := 7810774602817235315;
    gate CONSTANT bigint := hashtextextended(line_name, tokens);
    patience CONSTANT text := current_setting('lock_timeout');
BEGIN
    IF pg_try_advisory_xact_lock_shared(tokens) AND pg_try_advisory_xact_lock(gate) IS NOT FALSE THEN
        RETURN false;
    END IF;
    BEGIN
        PERFORM set_config('lock_timeout', '200ms', true), pg_advisory_xact_lock_shared(tokens), pg_advisory_xact_lock(gate),
                set_config('lock_timeout', patience, true);
    EXCEPTION WHEN lock_not_available THEN
        RAISE SQLSTATE 'LH003';
    END;
    RETURN true;
END
$$;

