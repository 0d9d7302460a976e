-- Rejects writes to {table} that carry a stale fencing token. A transaction declares its token with
--   SET LOCAL leasehold.token = '34';
-- A new holder must record its token before it reads: SELECT {trigger}_raise('the lock', 34);
-- A stale holder gets SQLSTATE LH409, and a writer without a token LH428. Not checked: TRUNCATE, users who may disable
-- triggers, and rows of tables that INHERIT this one. A row is refused if a column that its lock is named after is NULL:
-- fill in existing rows first. In the name of a lock, dates and times are in ISO format and in UTC.
CREATE OR REPLACE FUNCTION {trigger}_raise(lock text, token bigint) RETURNS void LANGUAGE plpgsql AS $leasehold$
BEGIN
  IF lock IS NULL THEN
    RAISE EXCEPTION 'the lock of a row in {table} has no name: a column that it is named after is NULL' USING ERRCODE = '22004';
  END IF;
  INSERT INTO {marks} AS f (name, exclusive_token, shared_token) VALUES (lock, token, 0)
    ON CONFLICT (name) DO UPDATE SET exclusive_token = excluded.exclusive_token
    WHERE f.exclusive_token <= excluded.exclusive_token AND f.shared_token <= excluded.exclusive_token;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'token % is stale for the lock %', token, lock USING ERRCODE = 'LH409';
  END IF;
END $leasehold$;

CREATE OR REPLACE FUNCTION {trigger}() RETURNS trigger LANGUAGE plpgsql
  -- The name of a row's lock is built from its columns as text, so the settings that format them are fixed.
  SET DateStyle = 'ISO, MDY' SET TimeZone = 'UTC' SET IntervalStyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex'
AS $leasehold$
DECLARE
  token bigint := nullif(current_setting('leasehold.token', true), '');
BEGIN
  IF token IS NULL THEN
    -- Logical replication applies writes that were checked on the publisher.
    IF EXISTS (SELECT FROM pg_stat_subscription s WHERE s.pid = pg_backend_pid()) THEN
      RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE EXCEPTION 'no fencing token: SET LOCAL leasehold.token before writing to {table}' USING ERRCODE = 'LH428';
  END IF;
  IF TG_OP <> 'INSERT' THEN
    PERFORM {trigger}_raise({old_lock}, token);
  END IF;
  IF TG_OP = 'INSERT' OR TG_OP = 'UPDATE' AND ({new_lock}) COLLATE "C" IS DISTINCT FROM {old_lock} THEN
    PERFORM {trigger}_raise({new_lock}, token);
  END IF;
  IF TG_OP = 'DELETE' THEN
    RETURN OLD;
  END IF;
  RETURN NEW;
END $leasehold$;

-- Fixes each function's search_path to the schema of the table or function that it uses. A writer's own search_path and
-- temporary tables then have no effect.
DO $leasehold$
DECLARE
  pin text := 'ALTER FUNCTION %s SET search_path = pg_catalog, %s, pg_temp';
  raiser regprocedure := '{trigger}_raise(text, bigint)';
  functions regnamespace := (SELECT p.pronamespace FROM pg_proc p WHERE p.oid = raiser);
  marks regnamespace := (SELECT c.relnamespace FROM pg_class c WHERE c.oid = to_regclass('{marks}'));
BEGIN
  EXECUTE format(pin, raiser, coalesce(marks, functions));
  EXECUTE format(pin, '{trigger}()', functions);
END $leasehold$;

DROP TRIGGER IF EXISTS leasehold_fence ON {table};
CREATE TRIGGER leasehold_fence BEFORE INSERT OR UPDATE OR DELETE ON {table}
  FOR EACH ROW EXECUTE FUNCTION {trigger}();
-- Without this, session_replication_role = replica turns the trigger off.
ALTER TABLE {table} ENABLE ALWAYS TRIGGER leasehold_fence;
