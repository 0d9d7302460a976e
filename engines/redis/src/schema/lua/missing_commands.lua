-- Returns those of the given commands that this user may not run. Needs Redis 7.
-- KEYS: a slot's counter, whose name is valid both as a key and as a channel
-- ARGV: for each command, its name and its number of arguments
local key, missing = KEYS[1], {}
for at = 1, #ARGV, 2 do
  if not redis.acl_check_cmd(ARGV[at], unpack({ key, key, key }, 1, tonumber(ARGV[at + 1]))) then
    missing[#missing + 1] = ARGV[at]
  end
end
return missing
