-- Runs a read-only command on the master that has the key.
-- KEYS: the key
-- ARGV: the command and its arguments
return redis.call(unpack(ARGV))
