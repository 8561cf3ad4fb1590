local token, n, proposal = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[4])
if ARGV[6] ~= '0' then
local max_ttl = tonumber(ARGV[6])
if tonumber(ARGV[2]) > max_ttl then
return redis.error_reply('REDLATCH the ttl is longer than the restart guard')
end
local marker, quarantine = KEYS[#KEYS - 1], KEYS[#KEYS]
local run_id = string.match(redis.call('INFO', 'server'), 'run_id:(%x+)')
or string.match(redis.call('INFO', 'replication'), 'master_replid:(%x+)')
if not run_id then
return redis.error_reply('REDLATCH this server has no run_id, which the restart guard needs')
end
if redis.call('GET', marker) ~= run_id then
redis.call('SET', quarantine, '1', 'PX', max_ttl)
redis.call('SET', marker, run_id)
end
local left = redis.call('PTTL', quarantine)
if left ~= -2 then return {2, left} end
end
local mine, taken, left, top = 0, false, 0, 0
for i = 1, n do
local held = redis.call('GET', KEYS[i])
if held == token then
mine = mine + 1
elseif held then
local pttl, is_reserved = redis.call('PTTL', KEYS[i]), string.sub(held, 33) == '00000000'
if not is_reserved or (pttl <= 500 and string.sub(held, 1, 32) ~= string.sub(token, 1, 32)) then
taken = true
if pttl < 0 or left < 0 then left = -1 else left = math.max(left, pttl) end
end
end
local last = proposal > 0 and redis.call('GET', KEYS[n + i])
if last then top = math.max(top, tonumber(last)) end
end
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if taken or (mine > 0 and mine < n) then return {0, left, top, now} end
local is_off = proposal > 0 and math.abs(proposal - now * 1000) > 250000
if proposal > 0 and (mine == 0 or top == 0) then
local fence, expiry = ARGV[4], ARGV[5]
if is_off or top >= proposal then
top = math.max(top + 1, is_off and now * 1000 or proposal)
fence = string.format('%.0f', top)
expiry = string.format('%.0f', expiry - math.floor(proposal / 1000) + math.floor(top / 1000))
else
top = proposal
end
for i = 1, n do redis.call('SET', KEYS[n + i], fence, 'PXAT', expiry) end
end
if mine == 0 then
for i = 1, n do redis.call('SET', KEYS[i], token, 'PX', ARGV[2]) end
end
return {1, top, is_off and now or nil}
