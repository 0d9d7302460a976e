-- Reads the plain key. This fails if the key is not a string.
local value = redis.call('GET', key)
-- `alone` is whether the plain key stores an uncontended claim, in which case the lock has no hash.
local alone = value and string.sub(value, 33, 43) == 'leasehold:{'
