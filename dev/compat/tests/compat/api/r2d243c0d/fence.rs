//! What 2d243c0d added to `leasehold-fence`.

use std::convert::Infallible;
use std::fmt::Debug;

use leasehold_core::Result;
use leasehold_fence::redis::calls::Holder;
use leasehold_fence::sql::steps::Step;
use leasehold_fence::sql::{Dialect, Table};
use leasehold_fence::{Sequencer, Stale};

use super::AutoTraits;

// leasehold_fence::redis::calls

functions!(leasehold_fence::redis::calls {
    fn command_arguments(command: &str, arguments: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>>;
    fn command_source() -> String;
    fn enter_source() -> String;
    fn script_source(code: &str) -> String;
});

implements!(Holder: Debug + AutoTraits);
methods!(Holder {
    fn new(who: Sequencer, key: &[u8]) -> Result<Holder>;
    fn marks(&self) -> &[Vec<u8>];
    fn tokens(&self) -> &str;
    fn check_key(&self, key: &[u8]) -> Result<()>;
    fn refusal(&self, code: &str, detail: &str) -> Option<Stale>;
});

// leasehold_fence::sql::schema

functions!(leasehold_fence::sql::schema {
    fn revoke_web_roles(table: &Table) -> String;
});

// leasehold_fence::sql::steps

functions!(leasehold_fence::sql::steps {
    fn steps(dialect: Dialect, table: &Table, holders: &[Sequencer], placeholders: [&str; 2]) -> Vec<Step>;
});

fields!(Step { raise: String, look: String, name: String; .. });
implements!(Step: Debug + AutoTraits);
methods!(Step {
    fn token(&self) -> u64;
    fn check(&self, row: Option<(i64, i64)>) -> Result<(), leasehold_fence::Error<Infallible>>;
});
