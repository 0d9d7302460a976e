-- The fast path of a batch, if none of the locks has a queue.
do
  local call, try, sub, KEYS, ARGV = redis.call, redis.pcall, string.sub, KEYS, ARGV
  local bases, records = {}, {}
  for at = 1, #KEYS do
    bases[at] = sub(ARGV[(at - 1) * of + 1], 33, 47)
    records[at] = bases[at] .. ':' .. KEYS[at]
  end
  if call('EXISTS', unpack(records)) == 0 then
    local counters, drawn, writes = call('MGET', unpack(bases)), {}, {}
    local time = call('TIME')
    local now = time[1] * 1000000 + time[2]
    for at = 1, #KEYS do
      local from, base = (at - 1) * of, bases[at]
      local last, token = drawn[base] or counters[at], of > 2 and ARGV[from + 3] or '0'
      -- Compares the numbers as strings, which gives the numeric order because they have the same number of digits.
      if last and #last == 16 and last > '15' and last < '9' then
        if not (#token == 16 and token > last) then
          token = string.format('%d', math.max(last + 1, token == '0' and now or 0))
        end
        local set = try('SET', KEYS[at], ARGV[from + 1] .. token, 'NX', 'PX', ARGV[from + 2])
        if set and set.ok then
          answers[at], drawn[base] = token + 0, token
          writes[#writes + 1] = base
          writes[#writes + 1] = token
        end
      end
    end
    if #writes > 0 then call('MSET', unpack(writes)) end
  end
end
