-- Stores the position of the sweep. Without a new position, returns the stored one, or false if another client has read it in
-- this second.
-- KEYS: the hash of the sweeps
-- ARGV: the prefix of the lock space; optionally the new position
local second, position = 'second ' .. ARGV[1], 'position ' .. ARGV[1]
-- See allow_full.lua.
redis.call('HDEL', KEYS[1], '')
if ARGV[2] then return redis.call('HSET', KEYS[1], position, ARGV[2]) end
local now = redis.call('TIME')[1]
if redis.call('HGET', KEYS[1], second) == now then return false end
redis.call('HSET', KEYS[1], second, now)
return redis.call('HGET', KEYS[1], position) or ''
