-- STORE: writes the queue, and only then notifies the new holders, because a full server can refuse the first
-- write.
if claims == 0 then
  if ours then redis.call('DEL', key, record) else redis.call('DEL', record) end
else
  want = sole ~= NOBODY and sole or held > 0 and SHARED
  -- The queue may outlive the last claim a little, so that it need not be told of each.
  if latest > expires then latest, expires = latest + SLACK, 0 end
  -- Who waits may hold before we hear that the one before it has gone. Until we do, the key keeps other clients out: for as
  -- long as any who waits now may live, and a little longer. But not longer than the queue, or we would take it for theirs.
  local least, most = until_, until_
  if next_ <= last then
    least = math.max(until_, math.min(latest, now + WAITING_MAX))
    most = math.max(until_, math.min(latest, now + WAITING_MAX + SLACK))
  end
  if want and (value ~= want or till < least or till > most) then
    till = most
    redis.call('SET', key, want, 'PX', string.format('%d', math.ceil((till - now) / 1000)))
  elseif ours and not want then
    redis.call('DEL', key)
  end
  changes[#changes + 1] = '^'
  changes[#changes + 1] =
    struct.pack(HEAD, 1, capacity, claims, held, taken, next_, last, soonest, latest, until_, sole,
      top, till, plain)
  -- Thousands of readers may have been let in at once, and Lua unpacks no more than 8,000 values.
  for at = 1, #changes, 4000 do
    redis.call('HSET', record, unpack(changes, at, math.min(at + 3999, #changes)))
  end
  if expires == 0 then redis.call('PEXPIRE', record, string.format('%d', math.ceil((latest - now) / 1000))) end
end
for at = 1, #news, 2 do
  local inbox = news[at]
  redis.call('PUBLISH', 'leasehold:inbox:' .. inbox, news[at + 1])
end
