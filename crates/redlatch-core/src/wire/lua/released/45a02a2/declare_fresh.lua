if redis.call('GET', KEYS[1]) then return {0} end
local run_id = string.match(redis.call('INFO', 'server'), 'run_id:(%x+)')
or string.match(redis.call('INFO', 'replication'), 'master_replid:(%x+)')
if not run_id then
return redis.error_reply('REDLATCH this server has no run_id, which the restart guard needs')
end
redis.call('SET', KEYS[1], run_id)
return {1}
