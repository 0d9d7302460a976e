-- KEYS: the hash of settings
-- ARGV: the prefix; '1' if `WAIT` follows; for a change the new value, then the expected one unless none is expected
local value = redis.call('HGET', KEYS[1], ARGV[1])
local changes = ARGV[3] and value == (ARGV[4] or false)
if changes then value = ARGV[3] end
-- `WAIT` covers only the writes of its own connection, so a value that the replicas may lack is written again.
if changes or (value and ARGV[2] == '1') then redis.call('HSET', KEYS[1], ARGV[1], value) end
return value
