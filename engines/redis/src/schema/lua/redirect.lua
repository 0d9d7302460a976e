-- Sends a claim's notification to the caller's inbox from now on. Returns 1 if the claim is held and another inbox was notified.
-- KEYS: plain
-- ARGV: the key of the slot's counter, the claim's id, the inbox
local record, id, inbox = ARGV[1] .. ':' .. KEYS[1], ARGV[2], ARGV[3]
local head, entry = unpack(redis.call('HMGET', record, '^', id))
if not entry or not head or string.byte(head) ~= 1 then return 0 end
local part, deadline, token, keep, joined, previous, revoked, number = struct.unpack(ENTRY, entry)
if previous == inbox then return 0 end
redis.call('HSET', record, id,
  struct.pack(ENTRY, part, deadline, token, keep, joined, inbox, revoked, number) .. string.sub(entry, ENTRY_SIZE + 1))
return token > 0 and 1 or 0
