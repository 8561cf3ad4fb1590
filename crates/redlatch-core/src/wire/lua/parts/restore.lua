-- Writes a job's mark again from its copy, if there is one (see mark.lua), and sets `held` to it.
--
--@sets  held

-- Every user may call PTTL. The other two commands need Redis 7.4, and further permissions.
if COPY and redis.call('PTTL', COPY) == -1 then
  local mark = redis.pcall('HGET', COPY, COPY_FIELD)
  local left = redis.pcall('HPTTL', COPY, 'FIELDS', 1, COPY_FIELD)[1] or 0
  if type(mark) == 'string' and left > 0 then
    redis.call('SET', LOCK, mark, 'PX', left)
    held = mark
  end
end
