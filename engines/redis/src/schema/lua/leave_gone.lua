-- The claim has already ended, as when a quorum repeats a release: the lock is free, or has only another
-- claim.
if alone and string.sub(value, 1, 32) ~= id or not value and redis.call('EXISTS', record) == 0 then return 0 end
