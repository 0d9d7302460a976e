//! The statements and scripts of `leasehold-fence`, which the host language runs through the application's own connections.

use leasehold::{Mode, Name};
use leasehold_fence::Sequencer;
use leasehold_fence::redis::calls::{self, Holder};
pub use leasehold_fence::sql::steps::{Declaration, Plan, Step, Value};
use leasehold_fence::sql::{Dialect, Table, schema};

pub use crate::statements::ending;
use crate::{Failure, Result, spec};

/// The sequencer of the holder of a mutex that has this token.
pub fn sequencer(name: &str, token: i64) -> Result<String> {
    Ok(Sequencer::new(Name::new(name)?, spec::token(token)?, Mode::Exclusive).to_string())
}

/// One statement that creates the table of marks.
pub fn schema(dialect: &str, table: &str) -> Result<String> {
    let (dialect, table) = (dialect.parse()?, Table::named(table)?);
    let create = schema::table(dialect, &table);
    Ok(match dialect {
        Dialect::Postgres => format!("DO $$ BEGIN\n{create}{}END $$;\n", schema::revoke_web_roles(&table)),
        _ => create,
    })
}

/// The SQL statements that fence one transaction for the holders in `sequencers`, each of which is a lock's mode, token and name in
/// text form. `placeholder` is as for [`Plan::new`].
pub fn plan(dialect: &str, table: &str, sequencers: &[String], placeholder: &str) -> Result<Plan> {
    let (dialect, table) = (dialect.parse()?, Table::named(table)?);
    let holders = sequencers.iter().map(|text| text.parse()).collect::<Result<Vec<Sequencer>, _>>()?;
    if holders.is_empty() {
        return Err(Failure::invalid("a fence needs at least one guard"));
    }
    Ok(Plan::new(dialect, &table, &holders, placeholder))
}

/// Fails with `Stale` unless the rows of a step show that its tokens were admitted.
pub fn check(step: &Step, rows: &[(i64, i64)]) -> Result<()> {
    step.check(rows).map_err(|error| match error {
        leasehold_fence::Error::Invalid(error) => error.into(),
        leasehold_fence::Error::Stale(refusal) => refusal.into(),
        other => Failure::new("Unexpected", other.to_string()),
    })
}

/// A script's source, its keys and its arguments.
pub type Script = (String, Vec<Vec<u8>>, Vec<Vec<u8>>);

/// Builds the Lua script calls with which one holder accesses fenced Redis keys. All keys must have the same hash tag.
pub struct RedisFence(Holder);

impl RedisFence {
    /// The fence for `key` and the keys with the same hash tag.
    pub fn new(sequencer: &str, key: &[u8]) -> Result<Self> {
        Ok(Self(Holder::new(sequencer.parse()?, key)?))
    }

    /// Returns the script call that only raises the fence's marks to this holder's token.
    pub fn enter(&self) -> Result<Script> {
        self.call(calls::enter_source(), Vec::new(), Vec::new())
    }

    /// Returns the script call that runs a Redis command behind the fence. The command's first argument must be its only key.
    pub fn command(&self, name: &str, key: Vec<u8>, arguments: Vec<Vec<u8>>) -> Result<Script> {
        self.call(calls::command_source(), vec![key], calls::command_arguments(name, arguments)?)
    }

    /// Returns the script call that runs the application's Lua code behind the fence.
    pub fn script(&self, code: &str, keys: Vec<Vec<u8>>, arguments: Vec<Vec<u8>>) -> Result<Script> {
        self.call(calls::script_source(code), keys, arguments)
    }

    /// Fails with `Stale` if `message`, an error from Redis, says that the fence refused this holder's token.
    pub fn check_error(&self, message: &str) -> Result<()> {
        let refusal = message.split_once(' ').and_then(|(code, detail)| self.0.refusal(code, detail));
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    fn call(&self, source: String, keys: Vec<Vec<u8>>, arguments: Vec<Vec<u8>>) -> Result<Script> {
        keys.iter().try_for_each(|key| self.0.check_key(key))?;
        let keys = self.0.marks().iter().cloned().chain(keys).collect();
        Ok((source, keys, [self.0.tokens().into()].into_iter().chain(arguments).collect()))
    }
}
