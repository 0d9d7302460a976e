// Generated from clients/binding/src/statements by `npm run schema`. Do not edit.

export const RESERVED =
  "SELECT DISTINCT FROM ON USING WHERE HAVING UNION EXCEPT INTERSECT VALUES LIMIT OFFSET ONLY LATERAL AS AND OR NOT IN TO BETWEEN CASE WHEN THEN ELSE EXISTS ANY ALL SOME ARRAY ROW INTERVAL CAST";
export const INFIX =
  "JOIN BY OVER FILTER GROUP SETS ROLLUP CUBE LIKE ILIKE RLIKE REGEXP ESCAPE OVERLAPS ZONE VARYING FIRST NEXT OF XOR DIV MOD INDEX KEY AGAINST PARTITION";
export const FUNCTIONS =
  "count sum min max avg coalesce nullif greatest least abs round floor ceil lower upper length char_length trim substring substr position concat concat_ws left right replace md5 extract date now current_timestamp version row_number rank dense_rank lag lead first_value last_value";
export const OF_POSTGRES =
  "array_agg string_agg json_agg jsonb_agg bool_and bool_or json_build_object jsonb_build_object to_json to_jsonb to_char date_trunc date_part clock_timestamp statement_timestamp unnest generate_series gen_random_uuid random hashtext set_config current_setting current_schema current_database nextval currval lastval txid_current pg_backend_pid pg_sleep pg_table_is_visible pg_advisory_lock pg_advisory_unlock pg_advisory_xact_lock pg_try_advisory_lock pg_try_advisory_xact_lock";
export const CAN_TELL =
  "SELECT EXISTS (SELECT 1 FROM pg_catalog.pg_proc WHERE proname = 'txid_current_if_assigned') AND position('PostgreSQL' IN version()) = 1 AND position('-YB-' IN version()) = 0 AND EXISTS (SELECT 1 FROM pg_catalog.pg_settings WHERE name = 'track_counts' AND setting = 'on') AND NOT EXISTS (SELECT 1 FROM pg_catalog.pg_namespace WHERE nspname = 'citus') AND NOT EXISTS (SELECT 1 FROM pg_catalog.pg_class WHERE relkind = 'f')";
export const COUNT =
  "SELECT sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid) + pg_stat_get_xact_tuples_deleted(oid))::bigint FROM pg_catalog.pg_class WHERE relkind IN ('r', 'm')";
