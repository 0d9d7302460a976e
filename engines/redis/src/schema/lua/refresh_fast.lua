-- The fast path: the lock has only an uncontended claim.
if alone and proposed == 0 then
  local px = string.format('%d', math.max(ttl, (soonest - now) / 1000))
  local joined = string.format('%016d', struct.unpack('>I8', mine, 29))
  -- `PEXPIRE` runs first, so that a server that is out of memory accepts the `SET`, which does not change the value's length.
  redis.call('PEXPIRE', key, px)
  if joined ~= string.sub(value, 84, 99) then
    redis.call('SET', key, string.sub(value, 1, 83) .. joined .. string.sub(value, 100), 'PX', px)
  end
  return tonumber(string.sub(value, -16))
end
