-- The fast path: an exclusive claim without a minimum hold, on a lock without holders or waiters.
if redis.call('EXISTS', key, record) == 0 then
  local token, digits = redis.call('INCR', base)
  -- Converts with `+ 0`, because `tonumber` parses the digits twice.
  local proposed = proposal and proposal + 0 or 0
  if proposed == 0 or raised == '0' then
    local time = redis.call('TIME')
    local now = time[1] * 1000000 + time[2]
    if token < now then token, digits = now, string.format('%d', now) end
  end
  if proposed > token then token, digits = proposed, proposal end
  if digits then redis.call('SET', base, digits) end
  if token > 1500000000000000 and token < 9007199254740992 then
    redis.call('SET', key, arg .. (digits or string.format('%d', token)), 'PX', px)
    return token
  end
end
