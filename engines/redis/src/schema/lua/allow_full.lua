-- A server that is out of memory refuses a script only if the script's first write may need memory. Renewals and releases
-- overwrite or delete existing data, so they begin with a write that needs none: deleting a field that never exists.
redis.call('HDEL', record, '')
