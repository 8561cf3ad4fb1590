local token, n = ARGV[1], tonumber(ARGV[2])
local nonce, done = string.sub(token, 1, 32), 0
for i = 1, n do
local held, queue = redis.call('GET', KEYS[i]), KEYS[n + i]
if held and #held == 40 and string.sub(held, 1, 32) == nonce and held <= token then
done, held = redis.call('DEL', KEYS[i]), false
end
if queue then redis.call('ZREM', queue, nonce, '!' .. string.sub(token, 1, 16)) end
for _ = 1, queue and not held and 100 or 0 do
local waiter = redis.call('ZRANGE', queue, 0, 0)[1]
if not waiter or #waiter ~= 32 then break end
local client = string.sub(waiter, 1, 16)
local channel = 'redlatch:notify:' .. client
local is_new = redis.pcall('ZADD', queue, 'NX', 'inf', '!' .. client) == 1
redis.call('ZREM', queue, waiter)
if is_new and (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0 then
redis.call('SET', KEYS[i], waiter .. '00000000', 'PX', 500)
redis.pcall('PUBLISH', channel, waiter)
break
end
end
end
return {done}
