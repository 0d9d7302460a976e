-- Loads the lock's queue and the entry of the requesting claim, `id`. An earlier fragment has read the plain key into `value`.
-- Removes expired claims, and holders whose plain key another client has overwritten. In the queue, all holders precede all
-- waiters.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
-- `claims` counts all claims, `held` counts the holders, and `taken` is the holders' total weight. `next_` is the sequence number
-- of the first claim that may be waiting, and `last` is the highest sequence number assigned.
local capacity, claims, held, taken, next_, last = 0, 0, 0, 0, 1, 0
-- No claim expires before `soonest` or after `latest`, and no holder expires after `until_`.
-- `sole` is the id of the claim that holds the whole capacity, or NOBODY.
local soonest, latest, until_, sole = math.huge, 0, 0, NOBODY
-- `top` is the highest token that a holder in this queue has had. `till` is the time at which the plain key expires.
-- `plain` is 1 if every claim that has joined this queue was exclusive and had no minimum hold, which local handoff requires.
-- Otherwise it is 0. Despite its name, it does not refer to the plain key.
local top, till, plain = 0, 0, 1
-- `mine` is the entry of the requesting claim, or nil if that claim is not in the queue. `changes` lists the fields and values
-- that store.lua will write, and `news` the notifications that it will publish, as pairs of inbox and message.
local mine, changes, news, expires, removed = nil, {}, {}, 0, false
if alone then
  -- An uncontended claim stores no deadline, so its times are derived from the expiry of the plain key.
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

-- Issues the next token, or the proposed one if that is higher. The counter is raised to the clock, because a proxy may have
-- switched servers under the open connection. A proposal carries the proposer's clock, so with a proposal the counter is raised
-- only if this connection has not yet raised it, or if it is far behind any real clock. When tokens are exhausted, no claim is
-- granted: the function throws an error if `asks` is set (the token is for the requesting claim), and otherwise returns nil.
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
