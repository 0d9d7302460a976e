//! Other clients' URL options that do not affect which locks are used or how the server is verified.

/// The option names, separated by white space. They are matched regardless of case. In order, the paragraphs have the
/// options of MySQL Shell and sqlx, Connector/J, MariaDB Connector/J, Prisma, SQLAlchemy and its drivers, mysql2 for Node
/// and Ruby, Doctrine, and Go.
pub(super) const OPTIONS: &str = "
    charset collation compress compression compression-algorithms compression-level connect-timeout connection-attributes
    get-server-public-key statement-cache-capacity time-zone timezone

    allowLoadLocalInfile allowMultiQueries allowPublicKeyRetrieval alwaysSendSetIsolation autoReconnect autoReconnectForPools
    cacheCallableStmts cachePrepStmts cacheResultSetMetadata cacheServerConfiguration characterEncoding characterSetResults
    connectionAttributes connectionCollation connectionTimeZone connectTimeout createDatabaseIfNotExist databaseTerm
    defaultFetchSize elideSetAutoCommits failOverReadOnly forceConnectionTimeZoneToSession initialTimeout interactiveClient
    jdbcCompliantTruncation logger logSlowQueries maintainTimeStats maxAllowedPacket maxReconnects noAccessToProcedureBodies
    nullCatalogMeansCurrent nullDatabaseMeansCurrent nullNamePatternMatchesAll prepStmtCacheSize prepStmtCacheSqlLimit
    preserveInstants profileSQL rewriteBatchedStatements serverTimezone sessionVariables socketTimeout tcpKeepAlive tcpNoDelay
    tinyInt1isBit transformedBitIsBoolean useAffectedRows useCompression useCursorFetch useInformationSchema
    useJDBCCompliantTimezoneShift useLegacyDatetimeCode useLocalSessionState useLocalTransactionState useOldAliasMetadataBehavior
    useServerPrepStmts useTimezone useUnicode yearIsDateType zeroDateTimeBehavior

    allowLocalInfile autocommit dumpQueriesOnException maxIdleTime maxPoolSize minPoolSize permitMysqlScheme pool poolName
    poolValidMinDelay registerJmxPool retriesAllDown tcpKeepCount tcpKeepIdle tcpKeepInterval transactionIsolation
    transactionReplay useBulkStmts useMysqlMetadata usePipelineAuth useResetConnection

    connect_timeout connection_limit max_connection_lifetime max_idle_connection_lifetime pool_timeout prefer_socket socket_timeout
    statement_cache_size

    auth_plugin binary_prefix buffered client_flag local_infile pool_name pool_size program_name raise_on_warnings read_timeout
    sql_mode use_pure use_unicode write_timeout

    bigNumberStrings connectionLimit dateStrings decimalNumbers enableKeepAlive encoding idleTimeout keepAliveInitialDelay maxIdle
    multipleStatements namedPlaceholders queueLimit reconnect supportBigNumbers waitForConnections

    serverVersion

    allowNativePasswords interpolateParams loc multiStatements parseTime readTimeout writeTimeout
";
