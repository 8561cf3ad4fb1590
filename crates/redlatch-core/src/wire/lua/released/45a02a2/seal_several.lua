local top, n = tonumber(ARGV[2]), tonumber(ARGV[3])
for i = 1, n do
if redis.call('GET', KEYS[i]) ~= ARGV[1] then return {0} end
top = math.max(top, tonumber(redis.call('GET', KEYS[n + i]) or '0'))
end
local expiry = string.format('%.0f', math.floor(top / 1000) + ARGV[4])
for i = 1, n do
redis.call('SET', KEYS[n + i], string.format('%.0f', top), 'PXAT', expiry)
end
return {1, top}
