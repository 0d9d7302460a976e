-- Creates or upgrades leasehold's tables and functions in PostgreSQL. It is safe to run again, and keeps the locks that are
-- held. The functions run with the caller's privileges. A role that takes locks needs only these grants:
--   GRANT SELECT, INSERT, UPDATE, DELETE ON distributed_locks, leasehold_claim TO USER;
--   GRANT SELECT, UPDATE, USAGE ON SEQUENCE leasehold_token TO USER;
--   GRANT SELECT ON leasehold_schema TO USER;

-- The script is one transaction, and an advisory lock keeps two copies from running at once. Missing objects are created in
-- the schema of the existing ones. In the role's own schema they would be a second set, which excludes no other role.
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT pg_advisory_xact_lock(7810774602817235316);
-- Beside lock tables in another schema, a second set is created only where a URL or this session's own search_path says.
DO $$
DECLARE
    chosen boolean := nullif(current_setting('leasehold.chosen', true), '');
    option CONSTANT text := CASE WHEN chosen IS NULL THEN 'search_path' ELSE 'schema' END;
    others text[];
BEGIN
    SELECT CASE WHEN NOT bool_or(pg_table_is_visible(c.oid)) THEN array_agg(DISTINCT nspname::text) END INTO others
      FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
     WHERE relname IN ('leasehold_claim', 'leasehold_schema') AND relkind = 'r' AND relpersistence <> 't';
    IF others IS NOT NULL AND chosen IS NULL THEN
        SELECT source IN ('client', 'session') INTO chosen FROM pg_settings WHERE name = 'search_path';
    END IF;
    IF others IS NOT NULL AND NOT chosen THEN
        RAISE 'the database has lock tables in `%`, so no second set was created, whose clients would not exclude theirs; to '
              'share their locks, set `%=%` (the role needs USAGE on that schema), or for separate locks, set `%=%`',
              array_to_string(others, '`, `'), option, others[1], option, current_schema() USING ERRCODE = 'LH005';
    END IF;
END $$;
-- Put the tables' schema first by name: leasehold_work stores this search_path, and "$user" differs between its callers.
SELECT set_config('search_path', quote_ident(coalesce((
           SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
            WHERE relname IN ('leasehold_schema', 'leasehold_token', 'leasehold_claim', 'distributed_locks')
              AND pg_table_is_visible(c.oid)
            ORDER BY relname <> 'leasehold_schema', relname DESC LIMIT 1
       ), current_schema())) || ', ' || current_setting('search_path'), true);

