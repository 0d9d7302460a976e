//! Unusual but legal settings, which `LEASEHOLD_SERVER_SETTINGS=odd` gives to every test server.

/// Each differs from the default and is inherited by every session.
pub(super) const SETTINGS: &[(&str, &str)] = &[
    ("standard_conforming_strings", "off"),
    ("backslash_quote", "off"),
    ("bytea_output", "escape"),
    ("client_encoding", "LATIN1"),
    ("DateStyle", "German, DMY"),
    ("IntervalStyle", "sql_standard"),
    ("TimeZone", "Pacific/Chatham"),
    ("extra_float_digits", "-15"),
    ("array_nulls", "off"),
    ("transform_null_equals", "on"),
    ("quote_all_identifiers", "on"),
    ("default_transaction_isolation", "serializable"),
    ("default_transaction_deferrable", "on"),
    ("synchronous_commit", "off"),
    ("statement_timeout", "20s"),
    ("lock_timeout", "1ms"),
    ("idle_in_transaction_session_timeout", "1ms"),
    ("idle_session_timeout", "20s"),
    ("exit_on_error", "on"),
    ("search_path", r#"missing, "Odd 'schema\", public"#),
    ("row_security", "off"),
    ("session_replication_role", "replica"),
    ("plpgsql.variable_conflict", "use_column"),
    ("plpgsql.extra_errors", "all"),
    ("client_min_messages", "debug1"),
    ("plan_cache_mode", "force_custom_plan"),
    ("enable_indexscan", "off"),
    ("enable_nestloop", "off"),
    ("enable_tidscan", "off"),
    ("parallel_setup_cost", "0"),
    ("min_parallel_table_scan_size", "0"),
    ("work_mem", "64kB"),
    ("wal_level", "logical"),
];

/// Run once on a new primary.
pub(super) const STATEMENTS: &str = r#"CREATE SCHEMA "Odd 'schema\"; CREATE PUBLICATION odd FOR ALL TABLES"#;

/// Whether the environment asks for these settings.
pub(super) fn is_chosen() -> bool {
    std::env::var_os("LEASEHOLD_SERVER_SETTINGS").is_some_and(|profile| profile == "odd")
}
