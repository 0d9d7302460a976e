-- Returns the rest of the pause in ms, which is not positive if there is none.
-- KEYS: the pause's key, which has a TTL; the hash that has the pause's end on a server that may evict that key
-- ARGV: the prefix of the lock space. To start a pause: its length in ms, and '1' if the server may evict keys.
local left, stored = redis.call('PTTL', KEYS[1]), redis.call('HGET', KEYS[2], ARGV[1])
if not stored and not ARGV[2] then return left end
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
-- The limit ends a pause whose server's clock has been set back.
local rest = math.max(left, tonumber(ARGV[2] or 0), stored and stored - now <= 60000 and stored - now or 0)
-- See allow_full.lua. The user may lack the right to write.
redis.pcall('HDEL', KEYS[2], rest > 0 and '\n' or ARGV[1])
if ARGV[3] == '1' then redis.call('HSET', KEYS[2], ARGV[1], string.format('%d', now + rest)) end
if rest > 0 and (ARGV[2] or left < 0) then redis.call('SET', KEYS[1], '1', 'PX', string.format('%d', rest)) end
return rest
