-- Writes the queue, and only then notifies the new holders, because a server that is out of memory can refuse the first write.
if claims == 0 then
  if ours then redis.call('DEL', key, record) else redis.call('DEL', record) end
else
  want = sole ~= NOBODY and sole or held > 0 and SHARED
  -- The hash may outlive its last claim by SLACK, so that its TTL need not be updated for every new deadline.
  if latest > expires then latest, expires = latest + SLACK, 0 end
  -- A local handoff can make a waiter the holder before the server receives its predecessor's release. Until then, the plain key
  -- must keep other clients out, so it lives as long as any current waiter may, and a little longer. It must not outlive the
  -- hash, because the scripts would then mistake it for another library's lock.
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
  -- Writes in chunks, because thousands of readers may have been granted at once, and Lua unpacks at most 8,000 values.
  for at = 1, #changes, 4000 do
    redis.call('HSET', record, unpack(changes, at, math.min(at + 3999, #changes)))
  end
  if expires == 0 then redis.call('PEXPIRE', record, string.format('%d', math.ceil((latest - now) / 1000))) end
end
for at = 1, #news, 2 do
  local inbox = news[at]
  redis.call('PUBLISH', 'leasehold:inbox:' .. inbox, news[at + 1])
end
