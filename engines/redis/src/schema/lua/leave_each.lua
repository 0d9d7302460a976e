-- Ends claims, each in its own queue; one that fails does not fail the others.
-- KEYS: plain of each
-- ARGV: of each, as when there is one
local of, answers = #ARGV / #KEYS, {}
-- The fast path, for each claim that is its lock's only one.
if of == 1 then
  local gone = {}
  for at, value in ipairs(redis.call('MGET', unpack(KEYS))) do
    if value and string.sub(value, 1, 47) == ARGV[at] then
      gone[#gone + 1] = KEYS[at]
      answers[at] = 1
    end
  end
  if #gone > 0 then redis.call('DEL', unpack(gone)) end
end
local function each(key, arg, how)
