//! What is stored in the database, and how to create and check it on a bare client.
//!
//! - `tables.sql` and `routines/` define the tables, and the functions that implement the locks. `begin.sql` and `end.sql` frame
//!   that script, and `namespace.sql` creates the schema that the URL names.
//! - [`install`] finds, creates, upgrades or refuses the tables and functions.
//! - [`locks_table`] checks the definition of `distributed_locks`, which another program may have created.
//! - [`tokens`] keeps the sequence of fencing tokens above all earlier tokens.
//! - [`loss`] reports tables that were dropped.
//! - [`database`] remembers where the tables are, and runs setup queries. [`sql`] quotes text and reads rows.
//!
//! # Two names in `work.sql`
//! The parameter `patient` of `leasehold_work` says how long it waits for a row of `distributed_locks` that another transaction
//! has locked. A name whose row it skips is reported as `busy`.
//!
//! | `patient` | passed by | effect |
//! |---|---|---|
//! | false | the client and most routines | A batch with one name waits 20 ms for a row of leasehold's, and tries the fast paths. A batch with several names skips locked rows. |
//! | NULL | `leasehold_line`, and `leasehold_try` for a batch with several names | It skips locked rows, and tries no fast path. One of those calls `leasehold_line`, so the two functions would otherwise call each other forever. |
//!
//! The result column `whose` is a text whose meaning depends on the row's `kind`. `wire/reply.rs` calls it `detail`.
//!
//! | `kind` | `whose` | used for |
//! |---|---|---|
//! | `held` | `alone`, if `leasehold_lock` has stored the claim in `owner_id` | `leasehold_request` needs only one commit if all rows say so. |
//! | `queued`, `behind` | `PREVIOUS_ID:SEQ`, if this claim and all ahead of it are exclusive and have no minimum hold | Local handoff needs the claim's predecessor, and `SEQ`, which will be its token. |
//! | `queued`, `behind` | otherwise `SEQ HANDOFFS` | `HANDOFFS` is the least number of releases before the claim fits, from which the engine decides whether to listen or to poll. |
//! | `heir` | the new holder's notification channel, or empty if `leasehold_unlock` has notified it | The engine notifies that channel. |
//! | `busy` | the name whose row was skipped | The engine repeats the requests for that lock. |
//! | `missing` | the id of the claim that a leave has not found | A release can report that its lock was lost. |

mod database;
pub(crate) mod install;
mod locks_table;
pub(crate) mod loss;
pub(crate) mod sql;
pub(crate) mod tokens;

pub(crate) use self::database::{Database, Location};
use self::locks_table::Limits;
use self::tokens::Baseline;

/// What a session has learned by checking the database.
#[derive(Clone)]
pub(crate) struct Checked {
    pub(crate) limits: Limits,
    pub(crate) baseline: Baseline,
    /// The qualified name of `distributed_locks`.
    pub(crate) locks: String,
    /// The qualified name of `leasehold_claim`.
    pub(crate) claims: String,
    /// Whether requests go through `leasehold_request`.
    pub(crate) has_procedure: bool,
    /// Whether simple joins and releases can use their own, cheaper routines.
    pub(crate) has_fast_paths: bool,
}
