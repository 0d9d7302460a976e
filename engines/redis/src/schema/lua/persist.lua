-- Keeps the hash without a TTL, so that a `volatile-*` policy cannot evict it. The entries have their own deadlines. store.lua sets
-- a TTL only when a deadline passes `latest`, so a distant `latest` also stops the clients that lack this fragment from setting one.
if claims > 0 then
  if expires > 0 and redis.call('PTTL', record) >= 0 then redis.call('PERSIST', record) end
  latest = math.max(latest, now + 86400000000)
  expires = latest
end
