-- KEYS: the value of the plain key, which is an error if it is no string; and whether it is a claim that is alone.
local value = redis.call('GET', key)
local alone = value and string.sub(value, 33, 43) == 'leasehold:{'
