-- Creates or upgrades leasehold's tables and functions in PostgreSQL. It is safe to run again, and keeps the locks that are
-- held. The functions run with the caller's privileges. A role that takes locks needs only these grants:
--   GRANT SELECT, INSERT, UPDATE, DELETE ON distributed_locks, leasehold_claim TO USER;
--   GRANT SELECT, UPDATE, USAGE ON SEQUENCE leasehold_token TO USER;
--   GRANT SELECT ON leasehold_schema TO USER;

-- The script is one transaction, and an advisory lock keeps two copies from running at once. Missing objects are created in
-- the schema of the existing ones. In the role's own schema they would be a second set, which excludes no other role.
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT pg_advisory_xact_lock(7810774602817235316);
-- Put that schema first by name: leasehold_work stores this search_path, and "$user" differs between its callers.
SELECT set_config('search_path', quote_ident(coalesce((
           SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
            WHERE relname IN ('leasehold_schema', 'leasehold_token', 'leasehold_claim', 'distributed_locks')
              AND pg_table_is_visible(c.oid)
            ORDER BY relname <> 'leasehold_schema', relname DESC LIMIT 1
       ), current_schema())) || ', ' || current_setting('search_path'), true);

