local op, token, ttl, number = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
if ARGV[6] ~= '0' then
local max_ttl = tonumber(ARGV[6])
if ttl > max_ttl then
return redis.error_reply('REDLATCH the ttl is longer than the restart guard')
end
local run_id = string.match(redis.call('INFO', 'server'), 'run_id:(%x+)')
or string.match(redis.call('INFO', 'replication'), 'master_replid:(%x+)')
if not run_id then
return redis.error_reply('REDLATCH this server has no run_id, which the restart guard needs')
end
if redis.call('GET', KEYS[5]) ~= run_id then
redis.call('SET', KEYS[6], '1', 'PX', max_ttl)
redis.call('SET', KEYS[5], run_id)
end
local left = redis.call('PTTL', KEYS[6])
if left ~= -2 then return {2, left} end
end
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local held, readers = redis.call('GET', KEYS[1]), 'fffffffffffffffffffffffffffffffffffffffd'
local nonce, unused = string.sub(token, 1, 32), '!' .. string.sub(token, 1, 16)
redis.call('ZREMRANGEBYSCORE', KEYS[4], 0, held == readers and now - 1 or 'inf')
local is_in = redis.call('ZSCORE', KEYS[4], token)
local wanted = (redis.call('ZSCORE', KEYS[3], '?') or 0) - 1e15 - now
local is_wanted = wanted >= 0 and wanted <= 6000
local function keep()
local last = redis.call('ZRANGE', KEYS[4], -1, -1, 'WITHSCORES')[2]
if last then
redis.call('SET', KEYS[1], readers, 'PXAT', string.format('%.0f', math.max(last, now + 1)))
redis.call('PEXPIRE', KEYS[4], string.format('%.0f', last - now + 1000))
else
redis.call('DEL', KEYS[1])
held = false
end
end
local function store(top)
local expiry = string.format('%.0f', math.floor(top / 1000) + ARGV[5])
redis.call('SET', KEYS[2], string.format('%.0f', top), 'PXAT', expiry)
return top
end
local function notify(waiter)
local channel = 'redlatch:notify:' .. string.sub(waiter, 1, 16)
return (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0
and redis.pcall('PUBLISH', channel, waiter)
end
if op == 'release' then
local done, attempts, own = 0, tonumber(string.sub(token, 34), 16), {nonce .. '00000000'}
for i = 1, math.min(attempts, 50) do own[i + 1] = string.format('%se%07x', nonce, i) end
for _, reader in ipairs(attempts > 50 and redis.call('ZRANGE', KEYS[4], 0, -1) or own) do
if string.sub(reader, 1, 32) == nonce and reader <= token then
done = math.max(done, redis.call('ZREM', KEYS[4], reader))
end
end
if held == nonce .. '00000000' then done, held = 1, readers end
if held == readers then keep() end
if number > 0 then
redis.call('ZREM', KEYS[3], unused)
redis.call('ZADD', KEYS[3], 'NX', number + 0.5, nonce)
redis.call('PEXPIRE', KEYS[3], 60000)
done = 1
else
redis.call('ZREM', KEYS[3], nonce, unused)
end
local queue = held and {} or redis.call('ZRANGE', KEYS[3], 0, 999, 'WITHSCORES')
for i = 1, #queue, 2 do
local waiter = queue[i]
if #waiter == 32 and not (is_wanted and queue[i + 1] % 1 > 0) then
local is_new = redis.call('ZADD', KEYS[3], 'NX', 'inf', '!' .. string.sub(waiter, 1, 16)) == 1
redis.call('ZREM', KEYS[3], waiter)
if is_new and notify(waiter) then
redis.call('SET', KEYS[1], waiter .. '00000000', 'PX', 500)
break
end
end
end
return {done}
end
local top = (number > 0 and redis.call('GET', KEYS[2]) or 0) + 0
if op ~= 'acquire' then
if not is_in then return {0} end
if op == 'seal' then return {1, store(math.max(top, number))} end
redis.call('ZADD', KEYS[4], 'GT', now + ttl, token)
keep()
return {1}
end
local own = nonce .. '00000000'
if not is_in and held ~= own and redis.call('ZREM', KEYS[4], own) == 0 then
local left = held and redis.call('PTTL', KEYS[1]) or wanted
local is_stale = held and string.sub(held, 33) == '00000000' and left > 500
if is_wanted or (held and held ~= readers and not is_stale) then return {0, left, top, now} end
end
local is_off = number > 0 and math.abs(number - now * 1000) > 250000
if number > 0 and top == 0 then top = store(is_off and now * 1000 or number) end
redis.call('ZADD', KEYS[4], 'NX', now + ttl, token)
redis.call('ZREM', KEYS[3], nonce, unused)
local queue = held == readers and {} or redis.call('ZRANGE', KEYS[3], 0, 999, 'WITHSCORES')
for i = 1, #queue, 2 do
local waiter = queue[i]
if #waiter == 32 and queue[i + 1] % 1 > 0 then
redis.call('ZREM', KEYS[3], waiter)
if notify(waiter) then redis.call('ZADD', KEYS[4], now + 500, waiter .. '00000000') end
end
end
keep()
return {1, top, is_off and now or nil}
