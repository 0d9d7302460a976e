-- Gives a lock without a holder to the pause, which every client treats as another library's lock.
-- KEYS: the plain key
-- ARGV: the key of the slot's counter; the rest of the pause in ms
local head, time = redis.call('HGET', ARGV[1] .. ':' .. KEYS[1], '^'), redis.call('TIME')
if head then
  local _, _, _, held, _, _, _, _, _, until_, sole = struct.unpack(HEAD, head)
  -- A holder whose plain key has been evicted still holds the lock.
  if held > 0 and until_ > time[1] * 1000000 + time[2] then return false end
  -- Waiters keep the plain key of an expired holder alive.
  local value = redis.call('GET', KEYS[1])
  if value == sole or value == SHARED then redis.call('DEL', KEYS[1]) end
end
return redis.call('SET', KEYS[1], 'leasehold pause', 'NX', 'PX', ARGV[2])
