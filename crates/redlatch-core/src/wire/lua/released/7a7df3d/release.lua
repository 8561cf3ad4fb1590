local token, held = ARGV[1], redis.call('GET', KEYS[1])
if held == token and not ARGV[3] and not (KEYS[2] and redis.call('ZRANGE', KEYS[2], '0', '0')[1]) then
return {redis.call('DEL', KEYS[1])}
end
local function now()
local time = redis.call('TIME')
return time[1] * 1000 + math.floor(time[2] / 1000)
end
local function is_wanted()
local left = (tonumber(redis.pcall('ZSCORE', KEYS[2], '?')) or 0) - 1e15 - now()
return left >= 0 and left <= 6000
end
local since, nonce, done = ARGV[3], string.sub(token, 1, 32), 0
if held and #held == 40 and string.sub(held, 1, 32) == nonce and held <= token then
done, held = redis.call('DEL', KEYS[1]), false
end
local has_left = KEYS[2] and not since and redis.call('ZREM', KEYS[2], nonce) == 1
if KEYS[2] and (has_left or done == 1) then
redis.call('ZREM', KEYS[2], '?')
elseif held == 'fffffffffffffffffffffffffffffffffffffffd'
and (since or string.sub(token, 33) > '00000001') then
redis.call('ZADD', KEYS[2], 1e15 + 6000 + now(), '?')
redis.call('PEXPIRE', KEYS[2], 60000)
end
local unused = '!' .. string.sub(token, 1, 16)
if since then
redis.call('ZREM', KEYS[2], unused)
redis.call('ZADD', KEYS[2], 'NX', since, nonce)
redis.call('PEXPIRE', KEYS[2], 60000)
done = 1
elseif KEYS[2] then
redis.call('ZREM', KEYS[2], unused)
end
local place = 0
for _ = 1, KEYS[2] and not held and 100 or 0 do
local waiter, score
repeat
waiter, score = unpack(redis.call('ZRANGE', KEYS[2], place, place, 'WITHSCORES'))
local is_kept_out = waiter and #waiter == 32 and score % 1 > 0 and is_wanted()
if is_kept_out then place = place + 1 end
until not is_kept_out or place == 100
if place == 100 then break end
if not waiter or #waiter ~= 32 then break end
local client = string.sub(waiter, 1, 16)
local channel = 'redlatch:notify:' .. client
local is_new = redis.pcall('ZADD', KEYS[2], 'NX', 'inf', '!' .. client) == 1
redis.call('ZREM', KEYS[2], waiter)
if is_new and (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) == 0 then
channel = 'redlatch:call:' .. client
is_new = (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0
if is_new then redis.call('ZREM', KEYS[2], '!' .. client) end
end
if is_new then
redis.call('SET', KEYS[1], waiter .. '00000000', 'PX', 500)
redis.pcall('PUBLISH', channel, waiter)
break
end
end
return {done}
