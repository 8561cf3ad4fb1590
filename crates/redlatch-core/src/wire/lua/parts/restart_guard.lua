-- Ends the script while this node may have forgotten a lock that is still held (R16).
--
-- It shares no variable with the including file.

if MAX_TTL ~= '0' then
  -- The quarantine would end before a forgotten lock with this ttl.
  if tonumber(TTL) > tonumber(MAX_TTL) then
    return redis.error_reply('REDLATCH the ttl is longer than the restart guard')
  end
  --@include run_id
  -- The marker is missing after a flush, and is that of another process after a restart.
  if redis.call('GET', MARKER) ~= run_id then
    -- The quarantine comes first: if the script fails in between, the next one starts it again.
    redis.call('SET', QUARANTINE, '1', 'PX', MAX_TTL)
    redis.call('SET', MARKER, run_id)
  end
  local left = redis.call('PTTL', QUARANTINE)
  if left ~= NO_KEY then return {QUARANTINED, left} end
end
