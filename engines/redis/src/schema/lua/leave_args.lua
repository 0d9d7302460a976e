-- KEYS: plain
-- ARGV: the claim's id and the key of the slot's counter, and the id of who knows already that it holds by this; if it is no mere
-- release, r(elease), d(ismiss: revoke) or e(vict)
local key, arg, how = KEYS[1], ARGV[1], ARGV[2]
