-- Ends a claim. settle.lua then grants the lock to the next waiters.
-- `told` is the id of the successor that a local handoff has already notified, or '' if there is none.
local joins, proposed, answer, told = false, 0, mine and 1 or 0, string.sub(arg, 48)
if mine then
  local part, deadline, token, keep, joined, inbox, revoked, number = struct.unpack(ENTRY, mine)
  local kept = manner == 'r' and token > 0 and keep > now
  if kept then
    -- The only case in which a deadline moves earlier: to the end of the minimum hold, which the owner itself requested.
    deadline = keep
    soonest = math.min(soonest, deadline)
    if sole == id then until_ = deadline end
  end
  if kept or manner == 'd' then
    mine = struct.pack(ENTRY, part, deadline, token, keep, joined, inbox, 1, number) .. string.sub(mine, ENTRY_SIZE + 1)
    changes[#changes + 1] = id
    changes[#changes + 1] = mine
  else
    if alone then changes = {} else redis.call('HDEL', record, id, string.format('%d', number)) end
    claims, mine = claims - 1, nil
    if token > 0 then
      held, taken = held - 1, taken - part
      if sole == id then sole = NOBODY end
      if held == 0 then
        until_ = 0
      elseif deadline >= until_ and claims <= 100 then
        until_ = 0
        local all = redis.call('HGETALL', record)
        for at = 1, #all, 2 do
          if #all[at] == 32 then
            local _, till, granted = struct.unpack(ENTRY, all[at + 1])
            if granted > 0 then until_ = math.max(until_, till) end
          end
        end
      end
    end
  end
end
