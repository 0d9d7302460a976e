//! `leasehold schema`: the setup that a database needs before it is used.

use leasehold_fence::sql::{Dialect, Table, schema};

use crate::engine::EngineArgs;
use crate::exit::{End, Failure, USAGE};
use crate::output::data;

/// Print the statements that set up a database for an engine or a fence
#[derive(Debug, clap::Args)]
pub(crate) struct SchemaArgs {
    #[command(subcommand)]
    what: Schema,
}

#[derive(Debug, clap::Subcommand)]
enum Schema {
    #[cfg(feature = "dynamodb")]
    Dynamodb(SchemaDynamodbArgs),
    Fence(SchemaFenceArgs),
    /// Print the tables and procedures of the MySQL and MariaDB engine
    ///
    /// The engine creates them itself if its user has the privileges. Otherwise, ask an administrator to run this
    /// output once with the command-line client, including the grants listed at the top.
    #[cfg(feature = "mysql")]
    #[command(alias = "mariadb")]
    Mysql,
    /// Print the tables and functions of the PostgreSQL engine
    ///
    /// The engine creates them itself if its user has the privileges. Otherwise, ask an administrator to run this
    /// output once, including the grants listed at the top.
    #[cfg(feature = "postgres")]
    Postgres,
}

/// Print the commands that create the DynamoDB engine's table, or create the table with --apply
///
/// The engine URL names the table, as in `--engine 'dynamodb://locks?region=eu-central-1'`. With a configuration file, the
/// command handles every DynamoDB engine in that file. The table uses DynamoDB's on-demand mode, so AWS bills it per
/// request.
#[cfg(feature = "dynamodb")]
#[derive(Debug, clap::Args)]
struct SchemaDynamodbArgs {
    /// Create the table if it does not exist, and wait until it is ready
    #[arg(long)]
    apply: bool,
}

/// Print the SQL that creates a fence, which rejects the writes of former holders
///
/// The SQL creates a table that stores the highest fencing token that the fence has seen for each lock. With --table and
/// --lock, it also creates triggers on your own table. The database then rejects a write from any program if the write has
/// no token, or a lower token than the stored one. Comments in the output explain how a transaction passes its token.
#[derive(Debug, clap::Args)]
struct SchemaFenceArgs {
    /// SQL dialect: postgres, mysql (also for MariaDB) or sqlite
    #[arg(long, value_name = "NAME")]
    dialect: String,

    /// Your table, whose writes the fence's triggers will check
    #[arg(long, requires = "lock")]
    table: Option<String>,

    /// Name of the lock that protects a row, such as `inventory/{id}`, where `{id}` is the value of the row's column `id`
    #[arg(long, value_name = "NAME", requires = "table", allow_hyphen_values = true)]
    lock: Option<String>,

    /// The table in which the fence stores the highest token that it has seen for each lock
    #[arg(long, value_name = "TABLE", default_value = "leasehold_fence")]
    marks: String,
}

/// Prints the schema, or applies it.
#[cfg_attr(
    not(feature = "dynamodb"),
    expect(unused_variables, reason = "only a DynamoDB table is that of an engine")
)]
pub(crate) fn schema(engine: &EngineArgs, args: &SchemaArgs) -> Result<End, Failure> {
    match &args.what {
        #[cfg(feature = "dynamodb")]
        Schema::Dynamodb(args) => dynamodb_tables(&crate::engine::Source::find(engine)?, args)?,
        Schema::Fence(args) => fence(args)?,
        #[cfg(feature = "mysql")]
        Schema::Mysql => data(leasehold::mysql::SCHEMA.trim_end())?,
        #[cfg(feature = "postgres")]
        Schema::Postgres => data(leasehold::postgres::SCHEMA.trim_end())?,
    }
    Ok(End::Code(0))
}

/// The table of the engine, or that of each DynamoDB engine of a configuration.
#[cfg(feature = "dynamodb")]
fn dynamodb_tables(source: &crate::engine::Source, args: &SchemaDynamodbArgs) -> Result<(), Failure> {
    let Some(config) = source.config()? else { return dynamodb(source.url(), args) };
    let is_dynamodb =
        |url: &_| crate::engine::config::describe(url).is_ok_and(|info| info.engine == "dynamodb");
    let urls: Vec<_> = config.engines.into_values().filter(is_dynamodb).collect();
    if urls.is_empty() {
        let message = "the configuration has no DynamoDB engine; add one, or use `--engine 'dynamodb://TABLE?region=eu-central-1'`";
        return Err(Failure::new(USAGE, message));
    }
    urls.iter().try_for_each(|url| dynamodb(&url.0, args))
}

#[cfg(feature = "dynamodb")]
fn dynamodb(url: &str, args: &SchemaDynamodbArgs) -> Result<(), Failure> {
    use leasehold::Env;
    use leasehold::dynamodb::{self, Config};
    use leasehold::url::EngineUrl;

    use crate::engine::runtime;
    use crate::output::note;

    let parsed = EngineUrl::parse(url)?;
    if leasehold::feature_of(parsed.scheme()) != Some("dynamodb") {
        let message = format!(
            "`schema dynamodb` needs a DynamoDB URL, but the engine is `{}:`; use `--engine 'dynamodb://TABLE?region=eu-central-1'`",
            parsed.scheme()
        );
        return Err(Failure::new(USAGE, message));
    }
    let config = Config::from_url(parsed)?;
    if !args.apply {
        return data(dynamodb::schema(&config)?.trim_end());
    }
    runtime()?.block_on(dynamodb::create(&config, Env::system()))?;
    note(format!("the table `{}` is ready", config.table));
    Ok(())
}

fn fence(args: &SchemaFenceArgs) -> Result<(), Failure> {
    let usage = |error: leasehold::Error| Failure::new(USAGE, error.to_string());
    let dialect: Dialect = args.dialect.parse().map_err(usage)?;
    let marks = Table::named(&args.marks).map_err(usage)?;
    let mut statements = schema::table(dialect, &marks);
    if dialect == Dialect::Postgres {
        statements.push('\n');
        statements.push_str(&schema::revoke_web_roles(&marks));
    }
    if let (Some(table), Some(lock)) = (&args.table, &args.lock) {
        statements.push('\n');
        statements.push_str(&schema::triggers(dialect, &marks, table, lock).map_err(usage)?);
    }
    data(statements.trim_end())
}
