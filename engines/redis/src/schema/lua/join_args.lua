-- KEYS: the plain key
-- ARGV: the encoded claim (format `ALONE`, without the token); the TTL in ms. Optionally also: a proposed token, or 0; '0' if
-- this connection has not yet raised the slot's counter to the clock; '1' for a try.
local key, arg, px, proposal, raised, tries = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
