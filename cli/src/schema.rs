//! `leasehold schema`: what to give to a database before it is used.

use leasehold_fence::sql::{Dialect, Table, schema};

use crate::args::{EngineArgs, Schema, SchemaArgs, SchemaFenceArgs};
use crate::exit::{End, Failure, USAGE};
use crate::output::data;

/// Prints it, or does it.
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
fn dynamodb_tables(
    source: &crate::engine::Source,
    args: &crate::args::SchemaDynamodbArgs,
) -> Result<(), Failure> {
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
fn dynamodb(url: &str, args: &crate::args::SchemaDynamodbArgs) -> Result<(), Failure> {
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
