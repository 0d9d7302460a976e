-- Runs the command ARGV[2] on the last key, once for each batch of arguments. From ARGV[4] on, each batch is its length and then its
-- arguments. ARGV[3] says how to merge the replies.
local result
local at = 4
while ARGV[at] do
  local last = at + tonumber(ARGV[at])
  local reply = redis.call(ARGV[2], KEYS[#KEYS], unpack(ARGV, at + 1, last))
  if at == 4 then
    result = reply
  elseif ARGV[3] == 'sum' then
    result = result + reply
  elseif ARGV[3] == 'max' then
    result = math.max(result, reply)
  elseif ARGV[3] == 'append' then
    for _, item in ipairs(reply) do result[#result + 1] = item end
  end
  at = last + 1
end
return result
