-- Raises the fence of a key that holds a token, so that a majority has one number (R15).
--
--@ LOCK       KEYS[1]
--@ FENCE      KEYS[2]  its fence
--@ TOKEN      ARGV[1]
--@ AT_LEAST   ARGV[2]  the fence to raise it to
--  1          ARGV[3]  the number of locks
--@ RETENTION  ARGV[4]  how long fences are kept, in ms
--
-- Returns {ACCEPTED, fence} or {REJECTED}.

-- Without the token, the number may belong to a later holder.
if redis.call('GET', LOCK) ~= TOKEN then return {REJECTED} end
-- A delayed seal must not lower the number, or a later holder could get a fence that was granted
-- before. The reply has the number, because the node counts only for exactly that one.
local fence = math.max(tonumber(AT_LEAST), tonumber(redis.call('GET', FENCE) or '0'))
--@include store_fence
return {ACCEPTED, fence}
