local token, proposal = ARGV[1], tonumber(ARGV[4])
if ARGV[6] ~= '0' then
local max_ttl = tonumber(ARGV[6])
if tonumber(ARGV[2]) > max_ttl then
return redis.error_reply('REDLATCH the ttl is longer than the restart guard')
end
local run_id = string.match(redis.call('INFO', 'server'), 'run_id:(%x+)')
or string.match(redis.call('INFO', 'replication'), 'master_replid:(%x+)')
if not run_id then
return redis.error_reply('REDLATCH this server has no run_id, which the restart guard needs')
end
if redis.call('GET', KEYS[3]) ~= run_id then
redis.call('SET', KEYS[4], '1', 'PX', max_ttl)
redis.call('SET', KEYS[3], run_id)
end
local left = redis.call('PTTL', KEYS[4])
if left ~= -2 then return {2, left} end
end
local held = redis.call('GET', KEYS[1])
local top = (proposal > 0 and redis.call('GET', KEYS[2]) or 0) + 0
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if held and held ~= token then
local left, is_reserved = redis.call('PTTL', KEYS[1]), string.sub(held, 33) == '00000000'
if not is_reserved or (left <= 500 and string.sub(held, 1, 32) ~= string.sub(token, 1, 32)) then
return {0, left, top, now}
end
end
local is_off = proposal > 0 and math.abs(proposal - now * 1000) > 250000
if proposal > 0 and (held ~= token or top == 0) then
local fence, expiry = ARGV[4], ARGV[5]
if is_off or top >= proposal then
top = math.max(top + 1, is_off and now * 1000 or proposal)
fence = string.format('%.0f', top)
expiry = string.format('%.0f', expiry - math.floor(proposal / 1000) + math.floor(top / 1000))
else
top = proposal
end
redis.call('SET', KEYS[2], fence, 'PXAT', expiry)
end
if held ~= token then redis.call('SET', KEYS[1], token, 'PX', ARGV[2]) end
return {1, top, is_off and now or nil}
