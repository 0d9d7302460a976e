-- KEYS: the plain key
-- ARGV[1]: the claim's id, the key of the slot's counter and, after a local handoff, the successor's id, all concatenated
-- ARGV[2], optional: 'r' to release (the default), 'd' to revoke, or 'e' to evict
local key, arg, how = KEYS[1], ARGV[1], ARGV[2]
