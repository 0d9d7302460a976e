-- The stored form of a lock's queue. The queue has one rule: a claim is held if and only if the weights of all live claims up
-- to and including it fit the capacity. The scripts mirror leasehold-core's `ledger::Queue`, and the tests compare the two.
--
-- An uncontended claim (it holds the whole lock and has no waiter) is stored entirely in the plain key, which is the lock's own
-- key. Any other queue is a hash, `record`. It has the header under `^`, each claim's entry under the claim's id, and each
-- claim's id under the claim's sequence number, which gives the order of the queue.
--
-- Times are in microseconds, on the server's clock. The scripts are assembled from fragments and share only one helper function,
-- `mint`, because creating a function costs as much as a command. They avoid long strings, which cost even more.
--
-- The header: the format version, and then the variables from `capacity` to `plain` that load.lua declares and explains.
local HEAD = '>I1I4I4I4I4I6I6I8I8I8c32I8I8I1'
-- A claim's entry: weight, deadline, token, minimum hold, join time, inbox, revoked flag, sequence number. The claim's metadata
-- follows. While the claim waits, the token field is its reserved token negated, or 0 if it has none yet. The minimum hold is a
-- duration while the claim waits, and the time at which that hold ends once the claim is held.
local ENTRY, ENTRY_SIZE = '>I4I8i8I8I8c8I1I6', 51
-- An uncontended claim: id, key of the slot's counter, capacity, weight, minimum hold, join time, inbox. The claim's metadata
-- and its token follow. The whole value is text, with zero-padded numbers, because other clients may decode it as text.
local ALONE, ALONE_SIZE = 'c32c15c10c10c16c16c8', 107
-- An uncontended claim's join time is relative if it is below this: it is then the time from the join to the expiry of the key.
local SPAN_MAX = 100000000000000
local NOBODY, SHARED = '--------------------------------', 'leasehold:shared'
local TOKENS_FROM_CLOCK, TOKEN_END = 1500000000000000, 9007199254740992
local CLAIMS_MAX, WAITING_MAX, SLACK = 10000, 5001000, 1000000
-- During a pause, the engine runs scripts in which this is true, and which grant nothing.
local PAUSED = false
-- The reply to a refused try.
local BUSY = -1
-- The poll interval of the first waiter behind another library's lock, because other libraries do not announce a release.
local FOREIGN_LOOK = 100000
