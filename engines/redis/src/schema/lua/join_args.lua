-- KEYS: plain
-- ARGV: the value of the plain key if this claim is alone, without its token; the TTL in ms. Optionally also a proposed token
-- (or 0), '0' if the connection has not raised the counter, and '1' for a try
local key, arg, px, proposal, raised, tries = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
