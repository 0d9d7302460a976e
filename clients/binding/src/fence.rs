//! The statements and scripts of `leasehold-fence`, which the host language runs through the application's own connections.

use leasehold::{Mode, Name};
use leasehold_fence::Sequencer;
use leasehold_fence::redis::calls::{self, Holder};
pub use leasehold_fence::sql::steps::Step;
use leasehold_fence::sql::steps::steps;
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

/// The SQL statements that the host language runs to fence one transaction.
pub struct SqlFence {
    /// The steps that raise the fence's marks. For each, run its two statements, and pass the row of the second to [`check`].
    pub steps: Vec<Step>,
    /// The token to declare to the triggers that `leasehold schema fence` creates. They use one token for all rows, so this is
    /// the highest token of the exclusive holders.
    pub token: Option<u64>,
    /// The statement that declares that token, to run after the steps. On SQLite, define the function `leasehold_token`
    /// instead.
    pub declare: Option<String>,
    /// The statement that clears the declared token, to run before the commit or the rollback.
    pub reset: Option<&'static str>,
    /// Statements to run last before the commit, each with a lock name as its parameter. They restore the other holders'
    /// marks, which the triggers may have raised to the declared token; such a mark would refuse those holders' successors.
    /// No other transaction can see the raised marks, because the rows are locked.
    pub restore: Vec<(String, String)>,
}

impl SqlFence {
    /// Builds the statements for the holders in `sequencers`, each of which is a lock's mode, token and name in text form.
    /// `placeholders` are the SQL driver's parameter markers for a step's lock name and its token.
    pub fn new(dialect: &str, table: &str, sequencers: &[String], placeholders: [&str; 2]) -> Result<Self> {
        let (dialect, table) = (dialect.parse()?, Table::named(table)?);
        let holders = sequencers.iter().map(|text| text.parse()).collect::<Result<Vec<Sequencer>, _>>()?;
        if holders.is_empty() {
            return Err(Failure::invalid("a fence needs at least one guard"));
        }
        let writers = || holders.iter().filter(|holder| holder.mode() == Mode::Exclusive);
        let token = writers().map(|holder| holder.token().get()).max();
        let restore = |holder: &Sequencer| {
            let own = writers()
                .filter(|other| other.name() == holder.name())
                .map(|other| other.token().get())
                .max()?;
            let (declared, marks) = (token.filter(|token| *token > own)?, table.name());
            let name = if dialect == Dialect::MySql {
                &format!("UNHEX({})", placeholders[0])
            } else {
                placeholders[0]
            };
            let update = format!(
                "UPDATE {marks} SET exclusive_token = {own} WHERE name = {name} AND exclusive_token = {declared}"
            );
            Some((update, steps(dialect, &table, std::slice::from_ref(holder), placeholders).pop()?.name))
        };
        let restore = writers().filter_map(restore).collect();
        let (declare, reset) = match (dialect, token) {
            (Dialect::Postgres, Some(token)) => {
                (Some(format!("SET LOCAL leasehold.token = '{token}'")), None)
            }
            (Dialect::MySql, Some(token)) => {
                (Some(format!("SET @leasehold_token = {token}")), Some("SET @leasehold_token = NULL"))
            }
            _ => (None, None),
        };
        Ok(Self { steps: steps(dialect, &table, &holders, placeholders), token, declare, reset, restore })
    }
}

/// Fails with `Stale` unless the row of a step's second statement shows that its token was admitted.
pub fn check(step: &Step, row: Option<(i64, i64)>) -> Result<()> {
    step.check(row).map_err(|error| match error {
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
