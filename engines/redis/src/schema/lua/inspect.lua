-- What stands at a resource, for onlookers: the time, the plain key and how long it lives, and the queue, of which there is
-- none if a claim is alone.
-- KEYS: plain
-- ARGV: the slot's tag; if given, a size in bytes: the answer is false if the queue is larger
local time = redis.call('TIME')
local value, queue = redis.call('MGET', KEYS[1])[1], redis.call('HGETALL', 'leasehold:{' .. ARGV[1] .. '}:' .. KEYS[1])
if ARGV[2] then
  local bytes = 0
  for at = 1, #queue do bytes = bytes + #queue[at] end
  if bytes > tonumber(ARGV[2]) then return false end
end
-- No value of ours is this long, but another program's may be.
return { time[1], time[2], value and string.sub(value, 1, 70000), redis.call('PTTL', KEYS[1]), queue }
