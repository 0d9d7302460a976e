-- A full server refuses a script only if its first write may need memory. Renewals and releases overwrite or delete what is
-- there, so they begin with a write that needs none. No field has this name.
redis.call('HDEL', record, '')
