-- Redirects a claim's notification to the caller's inbox. Returns 1 if the claim is already held and its notification went to
-- another inbox, and otherwise 0.
-- KEYS: the plain key
-- ARGV: the key of the slot's counter; the claim's id; the caller's inbox
local record, id, inbox = ARGV[1] .. ':' .. KEYS[1], ARGV[2], ARGV[3]
local head, entry = unpack(redis.call('HMGET', record, '^', id))
if not entry or not head or string.byte(head) ~= 1 then return 0 end
local part, deadline, token, keep, joined, previous, revoked, number = struct.unpack(ENTRY, entry)
if previous == inbox then return 0 end
redis.call('HSET', record, id,
  struct.pack(ENTRY, part, deadline, token, keep, joined, inbox, revoked, number) .. string.sub(entry, ENTRY_SIZE + 1))
return token > 0 and 1 or 0
