-- Sets `run_id` to an id that changes with each start of the server. Dragonfly has no run_id, but
-- draws its replication id anew at each start.
--
--@sets  run_id server

local server = redis.pcall('INFO', 'server')
if type(server) == 'table' then return redis.error_reply('ERR scripts may not call INFO: ' .. server.err) end
local run_id = string.match(server, 'run_id:(%x+)')
  or string.match(redis.call('INFO', 'replication'), 'master_replid:(%x+)')
if not run_id then
  return redis.error_reply('REDLATCH this server has no run_id, which the restart guard needs')
end
