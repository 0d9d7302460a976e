-- Default privileges, such as Supabase's, may have opened the new objects to the roles that run requests from the web.
DO $$
DECLARE
    created text := current_setting('leasehold.created');
    roles text := (SELECT string_agg(rolname, ', ') FROM pg_roles
                    WHERE rolname IN ('anon', 'anonymous', 'authenticated', 'web_anon') AND NOT rolcanlogin);
BEGIN
    IF created <> '' AND roles IS NOT NULL THEN
        EXECUTE format('REVOKE ALL ON %s FROM %s', created, roles);
    END IF;
END $$;

-- Holders of the lost locks may still be working, so no lock is granted for the default TTL. keep_until is the end of that pause.
DO $$ BEGIN
    IF current_setting('leasehold.lost')::boolean THEN
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, token,
                                     revoked, owner)
        VALUES (chr(1) || 'pause', 1, '', '', 1, 1, '0', '0', clock_timestamp(), 'infinity', clock_timestamp() + interval '30 seconds',
                1, false, 'leasehold: pause')
            ON CONFLICT (name, seq) DO UPDATE SET joined = excluded.joined, keep_until = excluded.keep_until;
        RAISE WARNING 'the lock tables were lost, so exclusion and job records are at risk; no lock is granted for 30 s';
    END IF;
END $$;

-- The schema version is written last, because it tells clients that the installation is complete.
DELETE FROM leasehold_schema;
INSERT INTO leasehold_schema VALUES (108);
