-- Reads the list of slow replicas, or replaces it. Returns the list and the time in ms. It always writes, because `WAIT` covers
-- the replication stream only up to the last write of its own connection.
-- KEYS: the hash that has the list, and that exists only while the list is not empty
-- ARGV: optionally the new list
local list, time = ARGV[1] or redis.call('HGET', KEYS[1], 'slow') or '', redis.call('TIME')
-- See allow_full.lua.
redis.call('HDEL', KEYS[1], '')
redis.call('HSET', KEYS[1], 'slow', list)
if list == '' then redis.call('DEL', KEYS[1]) end
return { list, time[1] * 1000 + math.floor(time[2] / 1000) }
