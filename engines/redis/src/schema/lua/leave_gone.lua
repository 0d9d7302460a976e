-- The claim has already ended, for example when a quorum retries a release: the lock is free, or another claim holds it
-- uncontended.
if alone and string.sub(value, 1, 32) ~= id or not value and redis.call('EXISTS', record) == 0 then return 0 end
