-- LOAD: reads the queue, whose plain `value` is known, and what is there of the claim `id`; removes from it who is dead, and whoever held
-- until another client's lock overrode it. Held claims are before all waiting ones.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local capacity, claims, held, taken, next_, last = 0, 0, 0, 0, 1, 0
local soonest, latest, until_, sole = math.huge, 0, 0, NOBODY
local top, till, plain = 0, 0, 1
local mine, changes, news, expires, removed = nil, {}, {}, 0, false
if alone then
  -- The claim has no times of its own: they follow from when its key expires.
  local holder, _, of, _, _, joined, inbox = struct.unpack(ALONE, value)
  local token = string.sub(value, -16)
  of, joined = tonumber(of), tonumber(joined)
  capacity, claims, held, taken, next_, last, sole = of, 1, 1, of, 2, 1, holder
  soonest = now + math.max(redis.call('PTTL', key), 1) * 1000
  latest, until_, till, top = soonest, soonest, soonest, tonumber(token)
  if joined < SPAN_MAX then joined = soonest - joined end
  local entry = struct.pack(ENTRY, of, soonest, token, 0, joined, inbox, 0, 1) .. string.sub(value, ALONE_SIZE + 1, -17)
  changes = { '1', holder, holder, entry }
  if holder == id then mine = entry end
else
  local found = redis.call('HMGET', record, '^', id)
  if found[1] then
    local version
    version, capacity, claims, held, taken, next_, last, soonest, latest, until_, sole, top, till, plain =
      struct.unpack(HEAD, found[1])
    if version ~= 1 then error('LEASEHOLD record of another version', 0) end
    mine, expires = found[2], latest
  end
end
local want = sole ~= NOBODY and sole or held > 0 and SHARED
local foreign = value and not alone and value ~= want
local ours = value and not foreign
if soonest <= now or (held > 0 and not ours) then
  local all = redis.call('HGETALL', record)
  claims, held, taken, soonest, latest, until_, sole = 0, 0, 0, math.huge, 0, 0, NOBODY
  for at = 1, #all, 2 do
    if #all[at] == 32 then
      local part, deadline, token, _, _, _, _, seq = struct.unpack(ENTRY, all[at + 1])
      if deadline <= now or (foreign and token > 0) then
        redis.call('HDEL', record, all[at], string.format('%d', seq))
        removed = true
        if all[at] == id then mine = nil end
      else
        claims, soonest, latest = claims + 1, math.min(soonest, deadline), math.max(latest, deadline)
        if token > 0 then
          held, taken, until_ = held + 1, taken + part, math.max(until_, deadline)
          if part == capacity then sole = all[at] end
        end
      end
    end
  end
end

-- Issues the next token, or the proposed one if that is higher. The counter is raised to the clock, because
-- the server may have changed behind the connection. A proposal carries the proposer's clock, so then the
-- counter is raised only if this connection has not yet done so, or if it is far behind any clock. When
-- tokens are exhausted, no claim is granted, and the requesting claim (`asks`) gets an error.
local function mint(proposal, asks)
  local counted = redis.call('INCR', base)
  local token = counted
  if (proposal == 0 or raised == '0' or token < TOKENS_FROM_CLOCK) and token < now then token = now end
  if proposal >= token then token = proposal end
  if token >= TOKEN_END then
    redis.call('DECR', base)
    if not asks then return nil end
    error('LEASEHOLD fencing tokens are exhausted at 2^53', 0)
  end
  if token ~= counted then redis.call('SET', base, string.format('%.0f', token)) end
  return token
end
