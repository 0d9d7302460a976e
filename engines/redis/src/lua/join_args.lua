-- KEYS: plain
-- ARGV: the value of the plain key if this claim is alone, without its token; the TTL in ms. Optionally also a proposed token
-- (or 0), '0' if the counter is not vouched for, and '1' for a try
local key, arg, px, proposal, vouched, tries = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
