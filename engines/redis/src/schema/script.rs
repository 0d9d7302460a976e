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

/// The servers that scripts are made for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    Server,
    Cluster,
    /// Joins and renewals do not look for replicas.
    ClusterWithoutReplicas,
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
    /// The write that precedes `WAIT`.
    pub(crate) replicas: Script,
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
const REPLICAS: &str = include_str!("lua/replicas.lua");
/// The source of the script that reads or starts the pause.
pub(crate) const PAUSE: &str = include_str!("lua/pause.lua");

/// The call with which a script notifies a waiter. In a cluster it is replaced by `SHARD_PUBLISH`, because the channel
/// must be in the lock's slot.
const PUBLISH: &str = "redis.call('PUBLISH', 'leasehold:inbox:' .. inbox,";
const SHARD_PUBLISH: &str = "redis.call('SPUBLISH', base .. ':inbox:' .. inbox,";

/// When a script in a cluster reads `INFO replication`: never, for a revocation or an eviction, or always. A replica there
/// redirects every script to its master, so only those read it whose callers may wait for replicas.
const NEVER: &str = "false";
const IF_ENDING: &str = "ARGV[2]";
const ALWAYS: &str = "true";

impl Script {
    fn new(parts: &[&str], cluster: bool, paused: bool, reads_replication: &str) -> Self {
        let (mut body, reads) = (parts.concat(), if cluster { reads_replication } else { ALWAYS });
        if cluster {
            body = body.replace(PUBLISH, SHARD_PUBLISH);
        }
        if paused {
            body = body.replace("local PAUSED = false", "local PAUSED = true");
        }
        let source = format!(
            "local function run()\n{body}end\nlocal replication = {reads} and redis.pcall('INFO', 'replication')\n{PRIMARY}"
        );
        let sha = redis::Script::new(&source).get_hash().to_owned();
        Self { source, sha, declares_all_keys: cluster }
    }
}

impl Scripts {
    /// The scripts for these servers. With `persistent`, they store every claim in a hash without a TTL. With
    /// `paused`, they grant no lock.
    pub(crate) fn of(topology: Topology, persistent: bool, paused: bool) -> &'static Self {
        static ALL: [OnceLock<Scripts>; 12] = [const { OnceLock::new() }; 12];
        let nth = 4 * topology as usize + 2 * usize::from(persistent) + usize::from(paused);
        ALL[nth].get_or_init(|| Self::new(topology, persistent, paused))
    }

    fn new(topology: Topology, persistent: bool, paused: bool) -> Self {
        let cluster = topology != Topology::Server;
        let granting = if topology == Topology::ClusterWithoutReplicas { NEVER } else { ALWAYS };
        // The fast paths keep a claim only in the plain key, which has a TTL.
        let [refresh_fast, persist] = if persistent { ["", PERSIST] } else { [REFRESH_FAST, ""] };
        let [join_free, each_free] =
            if persistent || paused { ["", ""] } else { [JOIN_FREE, JOIN_EACH_FREE] };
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
        let script = |reads, parts: &[&str]| Script::new(parts, cluster, paused, reads);
        let single_key = |reads, parts: &[&str]| Script { declares_all_keys: false, ..script(reads, parts) };
        Self {
            join_exclusive: script(
                granting,
                &[&[JOIN_ARGS, JOIN_KEYS, join_free, CONSTANTS], &join[..], &[END]].concat(),
            ),
            join: script(granting, &[&[JOIN_ARGS, JOIN_KEYS, CONSTANTS], &join[..], &[END]].concat()),
            join_each: script(ALWAYS, &[&join_each[..], &join[..], &[EACH_END]].concat()),
            refresh: script(granting, &refresh),
            leave: script(IF_ENDING, &[&[LEAVE_ARGS, LEAVE_FAST, CONSTANTS], &leave[..], &[END]].concat()),
            leave_each: script(
                ALWAYS,
                &[&[CONSTANTS, LEAVE_EACH, LEAVE_FAST], &leave[..], &[EACH_END]].concat(),
            ),
            refresh_fast: single_key(
                granting,
                &[CONSTANTS, REFRESH_EACH, KEYS, IF_ALONE, LOAD, IF_OTHER, REFRESH_FAST, END_ALONE],
            ),
            leave_fast: single_key(IF_ENDING, &[LEAVE_ARGS, LEAVE_FAST, END_NOTHING]),
            redirect: script(NEVER, &[CONSTANTS, REDIRECT]),
            view: single_key(NEVER, &[INSPECT]),
            setting: single_key(ALWAYS, &[SETTING]),
            on_master: single_key(NEVER, &[ON_MASTER]),
            scan_fields: single_key(NEVER, &[SCAN_FIELDS]),
            sweep: single_key(NEVER, &[SWEEP]),
            find: script(NEVER, &[FIND]),
            block: script(NEVER, &[CONSTANTS, BLOCK]),
            replicas: single_key(ALWAYS, &[REPLICAS]),
        }
    }
}
