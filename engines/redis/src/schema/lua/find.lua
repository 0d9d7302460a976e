-- Returns false if the server has this claim, even if it is revoked. Otherwise returns the last token of the lock's slot, or 0.
-- KEYS: the plain key
-- ARGV: the key of the slot's counter; the claim's id
local value = redis.call('MGET', KEYS[1])[1]
if value and string.sub(value, 1, 47) == ARGV[2] .. ARGV[1] then return false end
local entry, time = redis.call('HGET', ARGV[1] .. ':' .. KEYS[1], ARGV[2]), redis.call('TIME')
if entry and struct.unpack('>I8', entry, 5) > time[1] * 1000000 + time[2] then return false end
return tonumber(redis.call('GET', ARGV[1]) or 0) or 0
