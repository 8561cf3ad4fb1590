-- Sets `now` to this node's wall clock in ms, by which it expires keys.
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
