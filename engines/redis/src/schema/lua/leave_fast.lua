local value = redis.call('GET', key)
-- The fast path: the claim is uncontended.
if value and string.sub(value, 1, 47) == arg and how ~= 'd' then
  redis.call('DEL', key)
  return 1
end
-- `alone` is whether the plain key stores an uncontended claim, in which case the lock has no hash.
local alone = value and string.sub(value, 33, 43) == 'leasehold:{'
local id, base = string.sub(arg, 1, 32), string.sub(arg, 33, 47)
local record = base .. ':' .. key
local manner = how or 'r'
