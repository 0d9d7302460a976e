-- Nothing above calls the next three routines, because the role of an earlier client may not be allowed to.

-- Gives a pooled transaction the settings of a leasehold session, on which the fast paths rely. It returns `me`, so that it can be
-- their argument.
CREATE OR REPLACE FUNCTION leasehold_pooled(me text, path text) RETURNS text
LANGUAGE plpgsql
AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'leasehold needs the isolation level read committed' USING ERRCODE = 'LH001';
    END IF;
    RETURN (ARRAY[
        me, set_config('search_path', path, true), set_config('lock_timeout', '20ms', true), set_config('row_security', 'on', true),
        set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true),
        set_config('exit_on_error', 'off', true), set_config('client_min_messages', 'warning', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('max_parallel_workers_per_gather', '0', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), set_config('enable_tidscan', 'on', true),
        set_config('enable_hashjoin', 'off', true), set_config('enable_mergejoin', 'off', true),
        set_config('enable_indexscan', 'on', true), set_config('enable_nestloop', 'on', true)])[1];
END
$$;

