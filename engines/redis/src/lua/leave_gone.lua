-- Or it has gone before, as when a quorum leaves a node once more: another is alone there, or nobody is.
if alone and string.sub(value, 1, 32) ~= id or not value and redis.call('EXISTS', record) == 0 then return 0 end
