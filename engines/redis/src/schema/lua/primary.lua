-- Refuses to run on a replica. A replica with `replica-read-only no` would grant locks without its master's knowledge, and any
-- replica may reply from stale data. `INFO` is the only command that reports the role to a script. If the user may not run it,
-- this check is skipped, and the engine warns of that when it connects.
do
  local replication = redis.pcall('INFO', 'replication')
  if type(replication) == 'string' and string.find(replication, 'role:slave', 1, true) then
    return { err = 'READONLY its role is replica' }
  end
end
