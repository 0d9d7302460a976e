-- Runs before a client installs the tables. It creates the schema that the URL names, and refuses what would split the locks.
SELECT pg_advisory_xact_lock(7810774602817235316);
DO $$
DECLARE
    wanted CONSTANT text := current_setting('leasehold.schema');
    others text;
BEGIN
    IF wanted <> '' AND NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = wanted) THEN
        SELECT string_agg(DISTINCT nspname::text, '`, `') INTO others FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
         WHERE relname IN ('leasehold_claim', 'leasehold_schema') AND relkind = 'r' AND relpersistence <> 't';
        IF others IS NOT NULL THEN
            RAISE 'the schema `%` does not exist, and was not created because the database has lock tables in `%`, whose clients '
                  'this one would not exclude; name that schema in `schema=`, or stop every client and move the tables as '
                  'docs/engines/postgres.md shows', wanted, others USING ERRCODE = 'LH005';
        ELSIF NOT has_database_privilege(current_database(), 'CREATE') THEN
            RAISE 'the schema `%` does not exist, and this role may not create it; ask an administrator to run `%`',
                  wanted, format('CREATE SCHEMA %I AUTHORIZATION %I', wanted, current_user) USING ERRCODE = 'LH005';
        END IF;
        EXECUTE format('CREATE SCHEMA %I', wanted);
        -- A sequence without its tables is what remains of lost locks.
        PERFORM set_config('leasehold.existed', 'true', true) FROM pg_class WHERE relname = 'leasehold_token';
    END IF;
    IF current_schema() IS NULL THEN
        RAISE 'the search path `%` names no schema that this role may use; create the schema and grant USAGE on it, or name '
              'another with `schema=`', current_setting('search_path') USING ERRCODE = 'LH005';
    END IF;
    -- An ORM's URL has `schema=public` or a search path for the application's own tables, so neither asks for separate locks.
    IF wanted IN ('', 'public') AND NOT current_setting('leasehold.existed')::boolean AND (
        SELECT bool_or(nspname = 'leasehold') AND NOT bool_or(pg_table_is_visible(c.oid))
          FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         WHERE relname IN ('leasehold_claim', 'leasehold_schema') AND relkind = 'r' AND relpersistence <> 't'
    ) THEN
        RAISE 'the database has lock tables in `leasehold`, so no second set was created in `%`, whose clients would not exclude '
              'theirs; to share their locks, set `schema=leasehold` (the role needs USAGE on that schema), or for separate '
              'locks, run `SET search_path = %` and the output of `leasehold schema postgres` in one session',
              current_schema(), quote_ident(current_schema()) USING ERRCODE = 'LH005';
    END IF;
END $$;
