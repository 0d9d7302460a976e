-- ARGV[1] has the caller's tokens, separated by spaces: those of the lock's ancestors, then its own. Each is `34`, or `r34` for a
-- reader. KEYS begins with one key for each token, which holds the marks: the highest exclusive token, then the highest shared token
-- if a reader has entered since. If the caller was the last writer, token and marks are equal.

-- A field of INFO, or nil if this user may not run it.
local function info(section, field)
  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and string.match(text, '\n' .. field .. ':(%S+)') or nil
end

if (info('replication', 'role') or 'master') ~= 'master' then
  return redis.error_reply('READONLY this server is a replica, so its marks may be out of date; connect to the primary')
end

-- The number of tokens; the new values of the keys that they raise; whether one of the keys does not exist.
local depth, raised, unmarked = 0, {}, false
for presented in string.gmatch(ARGV[1], '%S+') do
  depth = depth + 1
  local key = KEYS[depth]
  local marks = redis.call('GET', key)
  unmarked = unmarked or not marks
  if marks ~= presented then
    local exclusive, shared = string.match(marks or '0', '^(%d+) ?(%d*)$')
    if not exclusive then
      return redis.error_reply('ERR ' .. key .. ' does not hold the marks of a fence; it was not touched')
    end
    local reads, token = string.match(presented, '^(r?)(%d+)$')
    local highest = shared == '' and exclusive or shared
    local seen = reads == '' and highest or exclusive
    if tonumber(token) < tonumber(seen) then return redis.error_reply('STALE ' .. seen .. ' ' .. (depth - 1)) end
    if tonumber(token) > tonumber(highest) then
      raised[key] = reads == '' and token or exclusive .. ' ' .. token
    elseif reads == '' then
      -- A reader with the same token becomes the writer.
      redis.call('SET', key, token)
    end
  end
end
