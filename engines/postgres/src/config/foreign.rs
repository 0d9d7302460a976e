//! Options of libpq and of other clients that leasehold does not implement.

/// Options that do not affect locking. They are matched case-insensitively.
#[rustfmt::skip]
pub(super) const IGNORED: &[&str] = &[
    // libpq. Only one host accepts writes, so there is no load to balance.
    "authtype", "client_encoding", "gssdelegation", "gsslib", "krbsrvname", "load_balance_hosts", "max_protocol_version",
    "sslcompression", "sslkeylogfile", "tty",
    // JDBC
    "adaptiveFetch", "allowEncodingChanges", "assumeMinServerVersion", "autosave", "binaryTransfer", "binaryTransferDisable",
    "binaryTransferEnable", "cancelSignalTimeout", "characterEncoding", "cleanupSavepoints", "defaultRowFetchSize",
    "escapeSyntaxCallMode", "hostRecheckSeconds", "loadBalanceHosts", "loggerFile", "loggerLevel", "logServerErrorDetail",
    "logUnclosedConnections", "maxResultBuffer", "preferQueryMode", "preparedStatementCacheQueries",
    "preparedStatementCacheSizeMiB", "prepareThreshold", "readOnlyMode", "receiveBufferSize", "reWriteBatchedInserts",
    "sendBufferSize", "serverTimezone", "socketTimeout", "sslResponseTimeout", "stringtype", "tcpKeepAlive", "tcpNoDelay",
    "unknownLength", "useUnicode",
    // Prisma
    "connection_limit", "max_connection_lifetime", "max_idle_connection_lifetime", "pool_timeout", "socket_timeout",
    "statement_cache_size",
    // SQLAlchemy and its drivers
    "async_fallback", "command_timeout", "max_overflow", "pool_pre_ping", "pool_recycle", "pool_size", "prepare_threshold",
    "prepared_statement_cache_size",
    // node-postgres and postgres.js
    "binary", "idle_timeout", "max", "max_lifetime", "prepare", "query_timeout", "uselibpqcompat",
    // pgx, lib/pq and sqlx
    "binary_parameters", "default_query_exec_mode", "description_cache_capacity", "pool_health_check_period",
    "pool_max_conn_idle_time", "pool_max_conn_lifetime", "pool_max_conn_lifetime_jitter", "pool_max_conns", "pool_min_conns",
    "statement-cache-capacity", "statement_cache_capacity",
    // Rails, Django and Doctrine
    "advisory_locks", "charset", "checkout_timeout", "conn_max_age", "encoding", "pool", "prepared_statements", "reconnect",
    "serverVersion",
    // Markers that Supabase adds
    "supa", "workaround",
    // Server settings that leasehold's sessions override or do not depend on
    "DateStyle", "idle_in_transaction_session_timeout", "lock_timeout", "statement_timeout", "TimeZone",
];

/// An option that states a requirement which leasehold cannot meet.
pub(super) struct Unsupported {
    pub(super) name: &'static str,
    pub(super) variable: Option<&'static str>,
    /// The values that leasehold does satisfy.
    harmless: &'static [&'static str],
    pub(super) reason: &'static str,
}

impl Unsupported {
    pub(super) fn accepts(&self, value: &str) -> bool {
        value.is_empty() || self.harmless.iter().any(|harmless| harmless.eq_ignore_ascii_case(value))
    }
}

const fn unsupported(
    name: &'static str,
    variable: Option<&'static str>,
    harmless: &'static [&'static str],
    reason: &'static str,
) -> Unsupported {
    Unsupported { name, variable, harmless, reason }
}

const PRIMARY: &str = "locks need a normal session on the primary";
const OAUTH: &str = "the driver has no OAuth";
const SCRAM_KEYS: &str = "the driver needs the password itself";
const REVOCATION: &str = "revocation lists are not checked";
const VERSIONS: &str = "TLS 1.2 and 1.3 are always both offered";
const PEM: &str = "`sslcert` and `sslkey` must be unencrypted PEM files";

#[rustfmt::skip]
pub(super) const UNSUPPORTED: &[Unsupported] = &[
    unsupported("target_session_attrs", Some("PGTARGETSESSIONATTRS"), &["any", "read-write", "primary", "prefer-standby"], PRIMARY),
    unsupported("targetServerType", None, &["any", "primary", "master", "preferPrimary", "preferSecondary", "preferSlave"], PRIMARY),
    unsupported("readOnly", None, &["false"], PRIMARY),
    unsupported("replication", None, &["false", "off", "no", "0"], PRIMARY),
    unsupported("gssencmode", Some("PGGSSENCMODE"), &["disable", "allow", "prefer"], "the driver has no GSSAPI"),
    unsupported("oauth_issuer", None, &[], OAUTH),
    unsupported("oauth_client_id", None, &[], OAUTH),
    unsupported("oauth_client_secret", None, &[], OAUTH),
    unsupported("oauth_scope", None, &[], OAUTH),
    unsupported("scram_client_key", None, &[], SCRAM_KEYS),
    unsupported("scram_server_key", None, &[], SCRAM_KEYS),
    unsupported("require_auth", Some("PGREQUIREAUTH"), &[], "the driver can demand SCRAM only through `channel_binding=require`"),
    unsupported("requirepeer", Some("PGREQUIREPEER"), &[], "the driver does not check the owner of a socket"),
    unsupported("min_protocol_version", Some("PGMINPROTOCOLVERSION"), &["3.0"], "the driver uses protocol 3.0"),
    unsupported("requiressl", Some("PGREQUIRESSL"), &["0"], "`sslmode=require` has replaced it"),
    unsupported("sslcrl", Some("PGSSLCRL"), &[], REVOCATION),
    unsupported("sslcrldir", Some("PGSSLCRLDIR"), &[], REVOCATION),
    unsupported("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION"), &["TLSv1", "TLSv1.1", "TLSv1.2"], VERSIONS),
    unsupported("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION"), &["TLSv1.3"], VERSIONS),
    unsupported("sslpassword", None, &[], PEM),
    unsupported("sslidentity", None, &[], PEM),
    unsupported("socketFactory", None, &[], "it names a Java class, whose job a local proxy can do"),
];
