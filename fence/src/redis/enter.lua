-- Follows check.lua. After an eviction, a lock without a mark cannot be told from one whose mark was evicted.
if unmarked then
  local policy = info('memory', 'maxmemory_policy') or ''
  if string.find(policy, '^allkeys') and (info('stats', 'evicted_keys') or '0') ~= '0' then
    return redis.error_reply('ERR this server has evicted keys (maxmemory-policy ' .. policy ..
      '), and the mark may be among them; set noeviction or a volatile policy')
  end
end
for key, marks in pairs(raised) do redis.call('SET', key, marks) end
return true
