-- Reads a setting or a job record, and optionally compares and swaps it. Returns 1 if it has swapped, and otherwise the value.
-- KEYS: the hash
-- ARGV: the field; for a swap, the expected value and the new value, where '' means no value
local value = redis.call('HGET', KEYS[1], ARGV[1])
if ARGV[2] == (value or '') then
  if ARGV[3] == '' then redis.call('HDEL', KEYS[1], ARGV[1]) else redis.call('HSET', KEYS[1], ARGV[1], ARGV[3]) end
  return 1
end
return value
