-- Ends a batch of claims, each in its own lock's queue. An error for one claim does not fail the others.
-- KEYS: the plain key of each claim
-- ARGV: for each claim, the arguments of a single leave (see leave_args.lua). Every claim has the same number of them, `of`.
local of, answers = #ARGV / #KEYS, {}
-- The fast path, which releases all uncontended claims of the batch together.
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
