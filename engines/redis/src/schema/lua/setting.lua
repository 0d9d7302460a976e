-- Reads a setting or a job record, and optionally compares and swaps it. Returns the previous value.
-- KEYS: the hash
-- ARGV: the field; '1' if `WAIT` follows; for a swap, the expected value and the new value, where '' means no value
local value = redis.call('HGET', KEYS[1], ARGV[1])
if ARGV[3] == (value or '') then
  if ARGV[4] == '' then redis.call('HDEL', KEYS[1], ARGV[1]) else redis.call('HSET', KEYS[1], ARGV[1], ARGV[4]) end
elseif value and ARGV[2] == '1' then
  -- `WAIT` covers only the writes of its own connection, so a value that the replicas may lack is written again.
  redis.call('HSET', KEYS[1], ARGV[1], value)
end
return value
