local base = string.sub(arg, 33, 47)
local record = base .. ':' .. key
