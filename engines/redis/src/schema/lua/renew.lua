-- Renews the requesting claim and builds the reply: its token if it is held, 0 if it is gone, and if it waits
-- { 0, the number of claims ahead, microseconds until the next poll, 1 if another library's lock is ahead or else 0 }.
-- If all claims are exclusive and have no minimum hold, a waiter also gets what a local handoff needs: the id of its predecessor,
-- and the token that it will have as the holder.
--
-- These are set only if the claim waits: `before` is the number of waiters ahead of it, `place` is its reserved token (0 if it
-- has none), and `nth` is its sequence number.
local before, place, nth
if joins and next_ <= last then
  changes[#changes + 1] = id
  changes[#changes + 1] = mine
  before, place, nth = claims - held - 1, -struct.unpack('>i8', mine, 13), last
elseif mine then
  local part, deadline, token, keep, joined, inbox, revoked, number = struct.unpack(ENTRY, mine)
  if revoked == 0 then
    -- Only a higher proposal changes the token, because a duplicate of an old request may propose less than the current token.
    if token > 0 and proposed > token and not joins then
      token = mint(proposed, true)
      top = token
    elseif token > proposed and proposed > 0 and raised == '0' and not joins then
      -- Raises the counter to the clock, because after this reply the connection assumes that it has been raised.
      mint(0, true)
    end
    deadline = math.max(deadline, now + (token > 0 and ttl * 1000 or math.min(ttl * 1000, WAITING_MAX)))
    latest = math.max(latest, deadline)
    changes[#changes + 1] = id
    changes[#changes + 1] = struct.pack(ENTRY, part, deadline, token, keep, joined, inbox, revoked, number)
      .. string.sub(mine, ENTRY_SIZE + 1)
    if token > 0 then
      until_ = math.max(until_, deadline)
      answer = token
    else
      before, place, nth = number - next_, -token, number
      if last - next_ + 1 > claims - held then
        -- Some waiters have left gaps in the sequence numbers, so `before` may be too high.
        if before > 256 then
          before = math.min(before, claims - held - 1)
        else
          local there = 0
          for at = next_, number - 1 do
            there = there + redis.call('HEXISTS', record, string.format('%d', at))
          end
          before = there
        end
      end
    end
  end
end
if before then
  -- `look` is the time until the waiter should poll again.
  local look = soonest - now
  if foreign then
    local left = redis.call('PTTL', key) * 1000
    if before == 0 then look = math.min(look, FOREIGN_LOOK) end
    if left >= 0 then look = math.min(look, left) end
    before = before + 1
  end
  answer = { 0, held + before, look, foreign and 1 or 0 }
  if plain == 1 and not foreign and place > top then
    answer[5] = before == 0 and sole or redis.call('HGET', record, string.format('%d', nth - 1))
    answer[6] = place
  end
end
