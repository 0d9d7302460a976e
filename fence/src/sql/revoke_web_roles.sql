-- Default privileges, such as Supabase's, may have opened a new table to the roles that run requests from the web.
DO $leasehold$
DECLARE
  roles text := (SELECT string_agg(rolname, ', ') FROM pg_roles
                  WHERE rolname IN ('anon', 'anonymous', 'authenticated', 'web_anon') AND NOT rolcanlogin);
BEGIN
  IF roles IS NOT NULL THEN
    IF NOT EXISTS (SELECT FROM {marks}) THEN
      EXECUTE 'REVOKE ALL ON {marks} FROM ' || roles;
    END IF;
  END IF;
END $leasehold$;
