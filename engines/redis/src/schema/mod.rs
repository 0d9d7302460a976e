//! What is stored in Redis, and the Lua scripts that change it. The crate's documentation has a table of the keys.
//!
//! - `keys`: the names of a lock's keys.
//! - `slots`: hash slots, and the tags that put all keys of a lock into one slot.
//! - `slot_set`: a set of hash slots.
//! - `encoding`: the stored form of claims and queues.
//! - `script`: assembles the scripts from the fragments in `lua/`.
//!
//! The Lua fragments use these terms:
//! - The *plain key* is the lock's own key, `PREFIX NAME`, which other Redis lock libraries also use.
//! - A claim is *alone* if it is uncontended: it holds the whole lock and has no waiter. It is then stored entirely in
//!   the plain key.
//! - The *record* is the hash that stores a lock's queue. It does not exist while a claim is alone.
//! - The *base* is the key of the slot's token counter.

pub(crate) mod encoding;
pub(crate) mod keys;
pub(crate) mod script;
pub(crate) mod slot_set;
pub(crate) mod slots;
