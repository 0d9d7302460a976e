-- Returns the rest of the pause in ms, which is not positive if there is none.
-- KEYS: the pause's key, which has a TTL; the key that has the pause's end on a server that may evict the first
-- ARGV: only to start a pause, its length in ms, and '1' if the server may evict keys
local left, stored = redis.call('PTTL', KEYS[1]), tonumber(redis.call('GET', KEYS[2]) or '')
if not stored and not ARGV[1] then return left end
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
-- An end that is more than a minute away shows that the server's clock has been set back, so it does not count.
local rest = math.max(left, tonumber(ARGV[1] or 0), stored and stored - now <= 60000 and stored - now or 0)
-- A reader gets its answer even if it may not write, or the server is full.
local write = ARGV[1] and redis.call or redis.pcall
if rest <= 0 then write('DEL', KEYS[2]) end
if ARGV[2] == '1' then write('SET', KEYS[2], string.format('%d', now + rest)) end
if rest > 0 and (ARGV[1] or left < 0) then write('SET', KEYS[1], '1', 'PX', string.format('%d', rest)) end
return rest
