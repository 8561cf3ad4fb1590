-- Sets `now` to this node's wall clock in ms, by which it expires keys.
--
--@sets  now

local time = redis.pcall('TIME')
-- Most servers do not say which command they have refused.
if time.err then return redis.error_reply('ERR scripts may not call TIME: ' .. time.err) end
local now = time[1] * 1000 + math.floor(time[2] / 1000)
