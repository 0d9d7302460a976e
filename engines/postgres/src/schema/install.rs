//! Finds, creates, upgrades or refuses the tables and functions.

use std::sync::Mutex;

use futures_util::future::{OptionFuture, join};
use leasehold_core::examine::exclusion_at_risk;
use leasehold_core::kit::sql_table::loss::LOST;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Error, ErrorKind, Result};
use tokio_postgres::Client;
use tokio_postgres::types::Type;

use crate::error::{self, PgResult};
use crate::schema::database::{Database, Location};
use crate::schema::locks_table::{self, Limits};
use crate::schema::loss;
use crate::schema::sql::{self, Row, literal};

/// The script between `BEGIN` and `COMMIT`. Where a comment in these files says "above" or "below", it refers to this order.
macro_rules! definitions {
    () => {
        concat!(
            include_str!("tables.sql"),
            include_str!("routines/work.sql"),
            include_str!("routines/line.sql"),
            include_str!("routines/turn.sql"),
            include_str!("routines/lock.sql"),
            include_str!("routines/unlock.sql"),
            include_str!("routines/enter.sql"),
            include_str!("routines/obstacle.sql"),
            include_str!("routines/try.sql"),
            include_str!("routines/request.sql"),
            include_str!("routines/pooled.sql"),
            include_str!("routines/acquire.sql"),
            include_str!("routines/release.sql"),
            include_str!("end.sql")
        )
    };
}

/// The SQL script that creates the engine's tables, sequence and functions, for an administrator to run. Running it again
/// upgrades or repairs them, and keeps the locks that are held.
pub const SCHEMA: &str = concat!(include_str!("begin.sql"), definitions!(), "COMMIT;\n");

/// Begins the transaction that creates or changes the schema, for one client at a time.
const BEGIN: &str = include_str!("begin.sql");
const DEFINITIONS: &str = definitions!();

/// The version of the schema that this release creates.
pub(crate) const VERSION: i64 = 108;

/// The first schema version whose `leasehold_request` works on this server. The procedure of version 107 needs PostgreSQL
/// 14.
fn first_with_procedure(server_version: i64) -> i64 {
    if server_version >= 140_000 { 107 } else { 108 }
}

/// Before this version, `leasehold_work` misreads its own records under `standard_conforming_strings = off`.
const WITHOUT_BACKSLASHES: i64 = 105;

/// The compatibility group of a schema version: its hundreds. A client uses tables of any version in its own era, and
/// refuses those of a later era. So a client must not require anything that the first version of its era lacks. A change
/// that does require something new must start the next hundred.
fn era(version: i64) -> i64 {
    version / 100
}

/// Whether `leasehold_schema` exists, because another client may have created it in the meantime. This reads `pg_class`,
/// since `to_regclass` can keep reporting a table as missing for the rest of a transaction.
const SCHEMA_EXISTS: &str = "
    SELECT EXISTS (SELECT FROM pg_class WHERE relname = 'leasehold_schema' AND pg_table_is_visible(oid)) AS made";

/// Reads the schema version. The result is null if the table is empty, as after a restore without data.
pub(crate) const STORED_VERSION: &str = "SELECT max(version) AS version FROM leasehold_schema";

/// Finds out which of leasehold's objects exist on the search path. `may_call` is null if `leasehold_request` or a function
/// that it needs is missing. The last row has the tables that `leasehold_work` finds on its own search path.
const SURVEY: &str = "
    SELECT current_setting('server_encoding') AS encoding, current_setting('server_version_num') AS server_version,
           current_setting('standard_conforming_strings') = 'on' AS standard_strings,
           current_setting('search_path') AS search_path,
           has_table_privilege('pg_catalog.pg_database', 'SELECT') AS may_read_databases,
           (SELECT relnamespace::regnamespace FROM pg_class WHERE oid = to_regclass('leasehold_schema')) AS schema,
           (SELECT relnamespace::regnamespace FROM pg_class WHERE oid = to_regclass('distributed_locks')) AS locks_schema,
           (SELECT seqcache = 1 AND seqincrement > 0 AND NOT seqcycle FROM pg_sequence
             WHERE seqrelid = to_regclass('leasehold_token')) AS ordered,
           (SELECT count(DISTINCT proname) = 5 FROM pg_proc
             WHERE proname IN ('leasehold_work', 'leasehold_line', 'leasehold_turn', 'leasehold_lock', 'leasehold_unlock')
               AND pg_function_is_visible(oid)) AS functions,
           (SELECT CASE WHEN count(DISTINCT proname) = 5 THEN bool_and(has_function_privilege(oid, 'EXECUTE')) END FROM pg_proc
             WHERE proname IN ('leasehold_request', 'leasehold_try', 'leasehold_obstacle', 'leasehold_enter', 'pg_logical_emit_message')
               AND pg_function_is_visible(oid)) AS may_call,
           (SELECT CASE WHEN count(DISTINCT proname) = 3 THEN bool_and(has_function_privilege(oid, 'EXECUTE')) END FROM pg_proc
             WHERE proname IN ('leasehold_pooled', 'leasehold_acquire', 'leasehold_release') AND pg_function_is_visible(oid)) AS has_single,
           (SELECT bool_or(NOT pg_has_role(proowner, 'USAGE') OR NOT has_schema_privilege(pronamespace, 'CREATE')) FROM pg_proc
             WHERE proname = 'leasehold_work' AND pg_function_is_visible(oid)) AS cannot_upgrade,
           to_regclass('distributed_locks')::oid || ' ' || to_regclass('leasehold_claim')::oid AS tables;
    SELECT count(set_config('search_path', substr(setting, 13), true)) FROM pg_proc, unnest(proconfig) setting
     WHERE proname = 'leasehold_work' AND pg_function_is_visible(oid) AND starts_with(setting, 'search_path=');
    SELECT to_regclass('distributed_locks')::oid || ' ' || to_regclass('leasehold_claim')::oid AS tables";

/// Which parts of the schema an engine needs. The advisory engine needs only the token sequence.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    Sequence,
    Everything,
}

/// The result of [`SURVEY`].
pub(crate) struct Survey {
    session: Row,
    function: Row,
}

impl Survey {
    pub(crate) async fn of(db: &Database, client: &Client) -> PgResult<Self> {
        let mut rows = db.query(client, SURVEY).await?.into_iter();
        Ok(Self { session: rows.next().unwrap_or_default(), function: rows.next_back().unwrap_or_default() })
    }

    /// The stored version, or 0 if its table is missing.
    async fn version(&self, db: &Database, client: &Client) -> PgResult<i64> {
        match self.session.text("schema") {
            Some(_) => Ok(db.query_one(client, STORED_VERSION).await?.number("version")),
            None => Ok(0),
        }
    }

    /// Describes a defect that running the schema script again would repair, if there is one.
    fn damage(&self, needs: Needs) -> Option<&'static str> {
        let Self { session, function } = self;
        if session.text("ordered").is_none() {
            Some("the sequence `leasehold_token` is missing")
        } else if !session.is("ordered") {
            Some(
                "the sequence `leasehold_token` has a CACHE, cycles or counts down, so tokens would not rise",
            )
        } else if needs == Needs::Sequence {
            None
        } else if session.text("tables").is_none() || !session.is("functions") {
            Some("some of leasehold's tables or functions are missing, as after a partial restore")
        } else if session.text("tables") != function.text("tables") {
            Some(
                "the function `leasehold_work` has a `search_path` on which it does not find this client's tables",
            )
        } else {
            None
        }
    }

    /// The OIDs of the two lock tables, or an empty string if either is missing.
    fn tables(&self) -> &str {
        self.session.text("tables").unwrap_or_default()
    }

    fn location(&self) -> Location {
        let schema = self.session.text("schema").unwrap_or_default();
        let locks_schema = self.session.text("locks_schema").unwrap_or(schema);
        let inherited = self.session.text("search_path").unwrap_or_default();
        Location {
            schema: schema.to_owned(),
            locks: format!("{locks_schema}.distributed_locks"),
            // Triggers on the tables may rely on the rest of the path.
            search_path: format!("{locks_schema}, {schema}, {inherited}"),
            tables: Mutex::new(self.tables().to_owned()),
        }
    }
}

/// The tables and functions that a session has found.
pub(crate) struct Installed<'a> {
    pub(crate) location: &'a Location,
    /// Whether a working `leasehold_request` exists, and this role may call it.
    pub(crate) has_procedure: bool,
    /// Whether `leasehold_pooled`, `leasehold_acquire` and `leasehold_release` exist, and this role may call them.
    pub(crate) has_single: bool,
}

/// Finds, creates or repairs the tables, and checks them.
pub(crate) async fn prepare<'a>(
    db: &'a Database,
    client: &Client,
    survey: Survey,
) -> Result<(Installed<'a>, Limits)> {
    let may_read_databases = survey.session.is("may_read_databases");
    let check = || locks_table::check(db, client, may_read_databases);
    let early_check = survey.session.text("locks_schema").map(|_| check());
    let (found, version) = join(OptionFuture::from(early_check), survey.version(db, client)).await;
    let found = found.transpose()?;
    let installed = install(db, client, survey, version, Needs::Everything).await?;
    match found {
        Some(limits) => Ok((installed, limits)),
        None => Ok((installed, check().await?)),
    }
}

/// Like [`prepare`], for the advisory engine. That engine only draws tokens, so the definition of `distributed_locks` is not
/// checked.
pub(crate) async fn prepare_tokens<'a>(db: &'a Database, client: &Client) -> Result<&'a Location> {
    let survey = Survey::of(db, client).await.map_err(|e| error::request("connect", &db.address, e))?;
    let version = survey.version(db, client).await;
    Ok(install(db, client, survey, version, Needs::Sequence).await?.location)
}

async fn install<'a>(
    db: &'a Database,
    client: &Client,
    mut survey: Survey,
    version: PgResult<i64>,
    needs: Needs,
) -> Result<Installed<'a>> {
    let fail = |e| error::request("connect", &db.address, e);
    let refuse =
        |kind, message: String| Err(Error::new(kind, "connect", message).with("database", &db.address));
    if survey.session.number("server_version") < 120_000 {
        return refuse(ErrorKind::Unsupported, "leasehold needs PostgreSQL 12 or later".to_owned());
    }
    if let Some(encoding) = survey.session.text("encoding").filter(|encoding| *encoding != "UTF8") {
        let message =
            format!("the database's encoding is {encoding}, but lock names need UTF8; use a UTF8 database");
        return refuse(ErrorKind::Unsupported, message);
    }
    let known = db.location.get();
    if let Some(known) = known.filter(|_| survey.tables().is_empty())
        && db.query_one(client, &known.moved(db.schema.is_some())).await.map_err(fail)?.is("moved")
    {
        let message = format!(
            "the schema {} was dropped, or its locks and job records were moved; create it again, or restart this client with \
             the new `schema=`",
            known.schema
        );
        return refuse(ErrorKind::Corrupt, exclusion_at_risk(message));
    }
    let mut version = version.map_err(fail)?;
    let has_remains =
        version > 0 || survey.session.text("ordered").is_some() || survey.session.is("functions");
    let is_lost =
        needs == Needs::Everything && survey.tables().is_empty() && (has_remains || known.is_some());
    let is_incomplete = survey.damage(needs).is_some()
        || survey.session.text("may_call").and(survey.session.text("has_single")).is_none();
    let (repair, mut failure) = (version == VERSION && is_incomplete, String::new());
    // If the tables are usable and this role may not upgrade them, do not try. The failure would put an error into the
    // server's log at every start.
    let is_usable = era(version) == era(VERSION) && survey.damage(needs).is_none();
    if (version < VERSION || repair) && !(is_usable && survey.session.is("cannot_upgrade")) {
        match run_script(db, client, repair).await {
            Ok(upgraded) => {
                (version, survey) = (upgraded, Survey::of(db, client).await.map_err(fail)?);
                // If the tables were lost, warn of the pause in granting locks. The table engine does that later, in its
                // checks.
                if needs == Needs::Sequence
                    && let Some(pause) = loss::pause(db, client).await.map_err(fail)?
                {
                    Reporter::default().warn(pause);
                }
            }
            Err(e) => match e.as_db_error() {
                Some(report) if is_lost && error::is_denied(&e) => {
                    let message = format!(
                        "{LOST}, and this role cannot recreate them ({}); ask an administrator to run the output of \
                         `leasehold schema postgres`, including the grants",
                        report.message()
                    );
                    return refuse(ErrorKind::Denied, exclusion_at_risk(message));
                }
                // A role that may not change the tables uses them as they are.
                Some(report) if era(version) == era(VERSION) => {
                    failure = format!(", and this client could not repair that ({})", report.message());
                }
                _ => return Err(fail(e)),
            },
        }
    }
    if era(version) > era(VERSION) {
        let message = format!(
            "the lock tables have version {version}, but this release of leasehold supports {VERSION}; upgrade leasehold, \
             or use another database"
        );
        return refuse(ErrorKind::Unsupported, message);
    }
    let misreads =
        needs == Needs::Everything && version < WITHOUT_BACKSLASHES && !survey.session.is("standard_strings");
    let outdated =
        misreads.then_some("the installed functions are unsafe with `standard_conforming_strings = off`");
    if let Some(damage) = survey.damage(needs).or(outdated) {
        let message = format!(
            "{damage}{failure}; ask the owner of the tables to run the output of `leasehold schema postgres`"
        );
        return refuse(ErrorKind::Corrupt, message);
    }
    if needs == Needs::Everything
        && known.is_some_and(|known| {
            std::mem::replace(&mut *known.tables(), survey.tables().to_owned()) != survey.tables()
        })
    {
        Reporter::default().warn(loss::pause(db, client).await.map_err(fail)?.unwrap_or_else(loss::replaced));
    }
    Ok(Installed {
        location: db.location.get_or_init(|| survey.location()),
        has_procedure: version >= first_with_procedure(survey.session.number("server_version"))
            && survey.session.is("may_call"),
        has_single: survey.session.is("has_single"),
    })
}

/// The server logs a failed statement in full, and the script is long. So the script is passed as a parameter and run from a
/// `DO` block, which raises any error again without the script's text.
const STORE_SCRIPT: &str = "SELECT set_config('leasehold.script', $1, true) IS NULL";
const RUN_SCRIPT: &str = "
    DO $$ BEGIN
        EXECUTE current_setting('leasehold.script');
    EXCEPTION WHEN OTHERS OR query_canceled THEN
        RAISE USING ERRCODE = SQLSTATE, MESSAGE = SQLERRM;
    END $$";

/// Creates or upgrades the schema in one transaction. Returns the resulting version, which can be later than [`VERSION`] if
/// a newer client got there first. With `repair`, the script also runs on tables that already have this release's version.
async fn run_script(db: &Database, client: &Client, repair: bool) -> PgResult<i64> {
    let one =
        |sql| async move { sql::rows(client, sql).await.map(|mut rows| rows.pop().unwrap_or_default()) };
    let result = async {
        let prelude = format!(
            "COMMITTED; {} SELECT set_config('leasehold.schema', {}, true), set_config('leasehold.existed', '{}', true),
                                  set_config('leasehold.chosen', '{}', true); {}",
            db.local_settings(),
            literal(db.schema.as_deref().unwrap_or_default()),
            db.location.get().is_some(),
            // A running client recreates its own tables where they were, whatever other sets exist.
            db.names_schema || db.location.get().is_some(),
            include_str!("namespace.sql")
        );
        client.batch_execute(&BEGIN.replacen("COMMITTED;", &prelude, 1)).await?;
        let version =
            if one(SCHEMA_EXISTS).await?.is("made") { one(STORED_VERSION).await?.number("version") } else { 0 };
        if version < VERSION || repair && version == VERSION {
            client.query_typed(STORE_SCRIPT, &[(&DEFINITIONS, Type::TEXT)]).await?;
            client.batch_execute(RUN_SCRIPT).await?;
        }
        client.batch_execute("COMMIT").await?;
        Ok(version.max(VERSION))
    }
    .await;
    if result.is_err() {
        // The caller gets the original error. If the rollback fails too, the session is broken, and its next request will
        // show that.
        drop(client.batch_execute("ROLLBACK").await);
    }
    result
}
