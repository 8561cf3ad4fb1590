local held = redis.call('GET', KEYS[1])
local left = held and redis.call('PTTL', KEYS[1]) or 0
local fence = KEYS[2] and redis.call('GET', KEYS[2]) or '0'
return {held, left, tonumber(fence)}
