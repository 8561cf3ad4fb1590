-- Returns this node's wall clock in ms, or false if the user may not read it. The permissions of
-- the plain dialect lack TIME, so a release calls it only if a waiter's position depends on it.
--
--@sets  clock now

local now
local function clock()
  if now == nil then
    local time = redis.pcall('TIME')
    now = not time.err and time[1] * 1000 + math.floor(time[2] / 1000)
  end
  return now
end
