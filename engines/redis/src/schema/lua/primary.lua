-- Follows a script whose body is the function `run`, and calls that. `replication` is the reply to `INFO replication`, the only
-- command that shows a script the server's role and replicas. If the user may not run it, the engine warns when it connects.
if type(replication) == 'string' then
  -- A replica with `replica-read-only no` would grant locks without its master's knowledge, and any replica may have stale data.
  if string.find(replication, 'role:slave', 1, true) then return { err = 'READONLY its role is replica' } end
  -- A master has a backlog from when a replica attaches until `repl-backlog-ttl` after the last one has left.
  if string.find(replication, 'repl_backlog_active:1', 1, true) then return { { ok = 'REPLICATED' }, replication, run() or false } end
end
return run()
