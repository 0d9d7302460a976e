-- A replica with `replica-read-only no` would grant locks that its master knows nothing of, and any replica may answer from
-- stale data. `INFO` is the only command that tells a script the role. A user without the right to it is warned on connecting.
do
  local replication = redis.pcall('INFO', 'replication')
  if type(replication) == 'string' and string.find(replication, 'role:slave', 1, true) then
    return { err = 'READONLY its role is replica' }
  end
end
