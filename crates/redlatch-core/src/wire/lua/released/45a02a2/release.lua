local token, held = ARGV[1], redis.call('GET', KEYS[1])
if held == token and not ARGV[3] and not (KEYS[2] and redis.call('ZRANGE', KEYS[2], 0, 0)[1]) then
return {redis.call('DEL', KEYS[1])}
end
local since, nonce, done = ARGV[3], string.sub(token, 1, 32), 0
if held and #held == 40 and string.sub(held, 1, 32) == nonce and held <= token then
done, held = redis.call('DEL', KEYS[1]), false
end
local unused = '!' .. string.sub(token, 1, 16)
if since then
redis.call('ZREM', KEYS[2], unused)
redis.call('ZADD', KEYS[2], 'NX', since, nonce)
redis.call('PEXPIRE', KEYS[2], 60000)
done = 1
elseif KEYS[2] then
redis.call('ZREM', KEYS[2], nonce, unused)
end
for _ = 1, KEYS[2] and not held and 100 or 0 do
local waiter = redis.call('ZRANGE', KEYS[2], 0, 0)[1]
if not waiter or #waiter ~= 32 then break end
local client = string.sub(waiter, 1, 16)
local channel = 'redlatch:notify:' .. client
local is_new = redis.pcall('ZADD', KEYS[2], 'NX', 'inf', '!' .. client) == 1
redis.call('ZREM', KEYS[2], waiter)
if is_new and (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0 then
redis.call('SET', KEYS[1], waiter .. '00000000', 'PX', 500)
redis.pcall('PUBLISH', channel, waiter)
break
end
end
return {done}
