-- Appends a claim to the queue, unless it is there already or is refused. For a try, settle.lua has already run.
local _, _, wanted, weight, at_least, _, inbox = struct.unpack(ALONE, arg)
wanted, weight = tonumber(wanted), tonumber(weight)
if mine then
  local _, _, token, _, _, _, revoked, number = struct.unpack(ENTRY, mine)
  if tries and token <= 0 and revoked == 0 then
    redis.call('HDEL', record, id, string.format('%d', number))
    claims, mine, removed, answer = claims - 1, nil, true, BUSY
  end
elseif claims > 0 and capacity ~= wanted then
  answer = { 1, capacity }
elseif tries and (foreign or PAUSED or claims > held or taken + weight > wanted) then
  answer = BUSY
elseif claims >= CLAIMS_MAX then
  answer = { 2, CLAIMS_MAX }
else
  joins = true
end
-- A refused try writes nothing, unless it has removed a claim or granted the lock to a waiter.
if tries and answer ~= 0 and not removed and #news == 0 then return answer end
-- A claim's token is reserved when it joins, so that tokens rise in queue order. A retried join already has a token, but must
-- still raise the counter to the clock, because after this reply its connection assumes that the counter has been raised.
local draws = joins and proposed == 0 or mine and raised == '0'
-- `place` is the token reserved for a new claim, or 0 if the claim gets its token only when it is granted.
local place = draws and mint(0) or 0
-- Kvrocks refuses only writes to undeclared keys. One must come before store.lua replaces the holder's value, so this skips a token.
if joins and alone and not draws then redis.call('INCR', base) end
if joins then
  if weight ~= wanted or tonumber(at_least) > 0 then plain = 0 end
  capacity, claims, last = wanted, claims + 1, last + 1
  local deadline = now + math.min(ttl * 1000, WAITING_MAX)
  soonest, latest = math.min(soonest, deadline), math.max(latest, deadline)
  mine = struct.pack(ENTRY, weight, deadline, -place, at_least, now, inbox, 0, last)
    .. string.sub(arg, ALONE_SIZE + 1)
  changes[#changes + 1] = string.format('%d', last)
  changes[#changes + 1] = id
end
