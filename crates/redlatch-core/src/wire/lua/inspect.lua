-- Reads who holds a key, and for how long still.
--
--@ LOCK   KEYS[1]
--@ FENCE  KEYS[2]  its fence, if it can have one; LOCK again if only COPY follows
--@ COPY   KEYS[3]  if the name may be that of a job's run
--  1      ARGV[1]  the number of locks
--
-- Returns {its value or false, ms until it is free (-1: never), fence}.

local held = redis.call('GET', LOCK)
if not held then
  --@include restore
end
local left = held and redis.call('PTTL', LOCK) or 0
local fence = FENCE and FENCE ~= LOCK and redis.call('GET', FENCE) or '0'
return {held, left, tonumber(fence)}
