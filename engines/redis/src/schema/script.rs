//! Assembles the Lua scripts from the fragments in `lua/`.

use std::sync::OnceLock;

/// A script's source, and the SHA-1 hash under which the server caches it.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) source: String,
    pub(crate) sha: String,
    /// Whether a call declares all keys that the script may use, and not only the lock's own key. While a cluster slot
    /// moves, the node can then refuse the script before it starts, instead of failing halfway.
    pub(crate) declares_all_keys: bool,
}

/// The scripts of all operations. Those that end in `_each` take a batch.
#[derive(Debug)]
pub(crate) struct Scripts {
    /// Joins an exclusive claim without a minimum hold. It tries the fast path for a free lock first.
    pub(crate) join_exclusive: Script,
    /// Joins any claim.
    pub(crate) join: Script,
    /// Like [`join_exclusive`](Self::join_exclusive), for a batch of claims.
    pub(crate) join_each: Script,
    pub(crate) refresh: Script,
    pub(crate) leave: Script,
    pub(crate) leave_each: Script,
    /// Like [`refresh`](Self::refresh), but it uses only the lock's own key. It does nothing unless the claim is
    /// uncontended.
    pub(crate) refresh_fast: Script,
    /// Like [`leave`](Self::leave), but it uses only the lock's own key. It does nothing unless the claim is
    /// uncontended.
    pub(crate) leave_fast: Script,
    pub(crate) redirect: Script,
    pub(crate) view: Script,
    pub(crate) setting: Script,
    pub(crate) on_master: Script,
    pub(crate) scan_fields: Script,
    pub(crate) sweep: Script,
    pub(crate) find: Script,
    pub(crate) block: Script,
}

const PRIMARY: &str = include_str!("lua/primary.lua");
const ALLOW_FULL: &str = include_str!("lua/allow_full.lua");
const CONSTANTS: &str = include_str!("lua/constants.lua");
const KEYS: &str = include_str!("lua/keys.lua");
const LOAD: &str = include_str!("lua/load.lua");
const SETTLE: &str = include_str!("lua/settle.lua");
const RENEW: &str = include_str!("lua/renew.lua");
const PERSIST: &str = include_str!("lua/persist.lua");
const STORE: &str = include_str!("lua/store.lua");
const JOIN_ARGS: &str = include_str!("lua/join_args.lua");
const JOIN_KEYS: &str = include_str!("lua/join_keys.lua");
const JOIN_EACH: &str = include_str!("lua/join_each.lua");
const JOIN_EACH_FREE: &str = include_str!("lua/join_each_free.lua");
const JOIN_EACH_START: &str =
    "local function each(key, arg, px, proposal, raised, try)\nlocal tries = try == '1'\n";
const JOIN_FREE: &str = include_str!("lua/join_free.lua");
const JOIN_CLAIM: &str = include_str!("lua/join_claim.lua");
const JOIN: &str = include_str!("lua/join.lua");
const REFRESH_EACH: &str = include_str!("lua/refresh_each.lua");
const REFRESH_FAST: &str = include_str!("lua/refresh_fast.lua");
const LEAVE_ARGS: &str = include_str!("lua/leave_args.lua");
const LEAVE_EACH: &str = include_str!("lua/leave_each.lua");
const LEAVE_FAST: &str = include_str!("lua/leave_fast.lua");
const LEAVE_GONE: &str = include_str!("lua/leave_gone.lua");
const LEAVE: &str = include_str!("lua/leave.lua");
const IF_TRY: &str = "if tries then\n";
const END_IF: &str = "end\n";
const IF_ALONE: &str = "if not alone or proposed > 0 then return false end\n";
const IF_OTHER: &str = "if alone and not mine then return 0 end\n";
const END_ALONE: &str = "end\nreturn each(KEYS[1], ARGV[1])\n";
const END_NOTHING: &str = "return false\n";
const EACH_END: &str = include_str!("lua/each_end.lua");
const END: &str = "return answer\n";
const REDIRECT: &str = include_str!("lua/redirect.lua");
const INSPECT: &str = include_str!("lua/inspect.lua");
const SETTING: &str = include_str!("lua/setting.lua");
const ON_MASTER: &str = include_str!("lua/on_master.lua");
const SCAN_FIELDS: &str = include_str!("lua/scan_fields.lua");
const SWEEP: &str = include_str!("lua/sweep.lua");
const FIND: &str = include_str!("lua/find.lua");
const BLOCK: &str = include_str!("lua/block.lua");

/// The call with which a script notifies a waiter. In a cluster it is replaced by `SHARD_PUBLISH`, because the channel
/// must be in the lock's slot.
const PUBLISH: &str = "redis.call('PUBLISH', 'leasehold:inbox:' .. inbox,";
const SHARD_PUBLISH: &str = "redis.call('SPUBLISH', base .. ':inbox:' .. inbox,";

impl Script {
    fn new(parts: &[&str], cluster: bool) -> Self {
        let source = parts.concat();
        // A cluster's scripts need no check of the server's role, because a replica there redirects every script to its
        // master.
        let source =
            if cluster { source.replace(PUBLISH, SHARD_PUBLISH) } else { [PRIMARY, &source].concat() };
        let sha = redis::Script::new(&source).get_hash().to_owned();
        Self { source, sha, declares_all_keys: cluster }
    }
}

impl Scripts {
    /// The scripts for a cluster or for one server. With `persistent`, they store every claim in a hash without a TTL.
    pub(crate) fn of(cluster: bool, persistent: bool) -> &'static Self {
        static ALL: [[OnceLock<Scripts>; 2]; 2] = [const { [const { OnceLock::new() }; 2] }; 2];
        ALL[usize::from(cluster)][usize::from(persistent)].get_or_init(|| Self::new(cluster, persistent))
    }

    fn new(cluster: bool, persistent: bool) -> Self {
        // The fast paths keep a claim only in the plain key, which has a TTL.
        let [join_free, each_free, refresh_fast, persist] =
            if persistent { ["", "", "", PERSIST] } else { [JOIN_FREE, JOIN_EACH_FREE, REFRESH_FAST, ""] };
        let store = &*[persist, STORE].concat();
        // For a try, `SETTLE` first grants the lock to the waiters that fit, so that the try is decided on the current
        // state.
        let join = [KEYS, JOIN_CLAIM, LOAD, IF_TRY, SETTLE, END_IF, JOIN, SETTLE, RENEW, store];
        let join_each = [CONSTANTS, JOIN_EACH, each_free, JOIN_EACH_START, JOIN_KEYS, join_free];
        let refresh = [
            CONSTANTS,
            REFRESH_EACH,
            KEYS,
            LOAD,
            IF_OTHER,
            refresh_fast,
            ALLOW_FULL,
            SETTLE,
            RENEW,
            store,
            EACH_END,
        ];
        let leave = [LEAVE_GONE, ALLOW_FULL, LOAD, LEAVE, SETTLE, store];
        let script = |parts: &[&str]| Script::new(parts, cluster);
        let single_key = |parts: &[&str]| Script { declares_all_keys: false, ..script(parts) };
        Self {
            join_exclusive: script(
                &[&[JOIN_ARGS, JOIN_KEYS, join_free, CONSTANTS], &join[..], &[END]].concat(),
            ),
            join: script(&[&[JOIN_ARGS, JOIN_KEYS, CONSTANTS], &join[..], &[END]].concat()),
            join_each: script(&[&join_each[..], &join[..], &[EACH_END]].concat()),
            refresh: script(&refresh),
            leave: script(&[&[LEAVE_ARGS, LEAVE_FAST, CONSTANTS], &leave[..], &[END]].concat()),
            leave_each: script(&[&[CONSTANTS, LEAVE_EACH, LEAVE_FAST], &leave[..], &[EACH_END]].concat()),
            refresh_fast: single_key(&[
                CONSTANTS,
                REFRESH_EACH,
                KEYS,
                IF_ALONE,
                LOAD,
                IF_OTHER,
                REFRESH_FAST,
                END_ALONE,
            ]),
            leave_fast: single_key(&[LEAVE_ARGS, LEAVE_FAST, END_NOTHING]),
            redirect: script(&[CONSTANTS, REDIRECT]),
            view: single_key(&[INSPECT]),
            setting: single_key(&[SETTING]),
            on_master: single_key(&[ON_MASTER]),
            scan_fields: single_key(&[SCAN_FIELDS]),
            sweep: single_key(&[SWEEP]),
            find: script(&[FIND]),
            block: script(&[CONSTANTS, BLOCK]),
        }
    }
}
