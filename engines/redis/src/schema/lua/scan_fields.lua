-- Runs one step of `HSCAN`. Returns the hash's first field, whether the previous step's has lost that place, the next cursor, and
-- the fields without their values. `NOVALUES` would need Redis 7.4. Each server process orders the fields differently, so the first
-- one shows whether a cursor is still valid.
-- KEYS: the hash
-- ARGV: the cursor; the pattern; how many fields to examine; the previous step's first field
local start = redis.pcall('HSCAN', KEYS[1], '0', 'COUNT', '10')
-- An ACL may allow only `HKEYS`, which returns all fields in one step. That command raises any other error again.
if start.err then return { '', 0, '0', redis.call('HKEYS', KEYS[1]) } end
local first = start[2][1] or ''
local reordered = first ~= ARGV[4] and redis.call('HEXISTS', KEYS[1], ARGV[4]) or 0
local scan, fields = redis.call('HSCAN', KEYS[1], ARGV[1], 'MATCH', ARGV[2], 'COUNT', ARGV[3]), {}
for at = 1, #scan[2], 2 do fields[#fields + 1] = scan[2][at] end
return { first, reordered, scan[1], fields }
