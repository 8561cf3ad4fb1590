if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {0} end
local top = math.max(tonumber(ARGV[2]), tonumber(redis.call('GET', KEYS[2]) or '0'))
local expiry = string.format('%.0f', math.floor(top / 1000) + ARGV[4])
redis.call('SET', KEYS[2], string.format('%.0f', top), 'PXAT', expiry)
return {1, top}
