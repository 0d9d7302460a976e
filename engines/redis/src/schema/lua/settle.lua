-- Grants the lock, in queue order, to the waiters that fit the capacity. The requesting claim (`id`) learns of its grant from the
-- reply, and store.lua notifies the others.
local gaps, occupied = 0
while next_ <= last and taken < capacity and not (foreign or PAUSED) do
  local number = string.format('%d', next_)
  local first, entry = id, mine
  if not joins or next_ < last then
    first = redis.call('HGET', record, number)
    entry = first and (first == id and mine or redis.call('HGET', record, first))
  end
  if entry then
    -- `place` is the waiter's token field: its reserved token negated, or 0 if it has none.
    local part, deadline, place, keep, joined, inbox, revoked, seq = struct.unpack(ENTRY, entry)
    if taken + part > capacity then break end
    local granted = -place
    -- The claim needs a new token if its reserved one is missing or too low (an earlier claim has proposed a higher one), or if
    -- it proposes a token itself.
    if granted <= top or (first == id and proposed > 0) then
      granted = mint(first == id and proposed or 0, first == id)
      if not granted then break end
    end
    top = granted
    if keep > 0 then
      keep = now + keep
      deadline = math.max(deadline, keep)
      latest = math.max(latest, deadline)
    end
    held, taken, until_ = held + 1, taken + part, math.max(until_, deadline)
    if part == capacity then sole = first end
    entry = struct.pack(ENTRY, part, deadline, granted, keep, joined, inbox, revoked, seq)
      .. string.sub(entry, ENTRY_SIZE + 1)
    if first == id then
      mine = entry
    elseif first ~= told then
      news[#news + 1] = inbox
      news[#news + 1] = first .. string.format('%.0f', granted)
    end
    -- renew.lua writes the entry of the requesting claim, unless that claim is revoked.
    if first ~= id or revoked == 1 then
      changes[#changes + 1] = first
      changes[#changes + 1] = entry
    end
  end
  next_, gaps = next_ + 1, entry and gaps or gaps + 1
  -- Each waiter that gives up leaves a gap in the sequence numbers, and a long hold can accumulate millions. Once reading the
  -- whole hash is cheaper than one read for each gap, skip to the next number in use.
  if gaps > claims + 100 then
    if not occupied then
      occupied = { joins and last or last + 1 }
      local all = redis.call('HGETALL', record)
      for at = 1, #all, 2 do
        if #all[at] < 32 then occupied[#occupied + 1] = tonumber(all[at]) end
      end
      table.sort(occupied, function(a, b) return a > b end)
    end
    while #occupied > 0 and occupied[#occupied] < next_ do occupied[#occupied] = nil end
    next_ = occupied[#occupied] or next_
  end
end
