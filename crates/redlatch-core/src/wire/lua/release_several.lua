-- As release.lua, for several keys. Their waiters are in no queue, but each key has those of other
-- locks.
--
--@ LOCK   KEYS[i]  for i from 1 to count
--@ QUEUE  KEYS[count+i]  if they can have queues
--@ TOKEN  ARGV[1]
--@ COUNT  ARGV[2]  the number of locks
--
--@ ARE_READERS_KEPT_OUT  false

local count, nonce, done = tonumber(COUNT), string.sub(TOKEN, 1, NONCE_DIGITS), REJECTED
for i = 1, count do
  local held = redis.call('GET', LOCK)
  --@include undo
  if QUEUE then redis.call('ZREM', QUEUE, nonce, UNUSED .. string.sub(TOKEN, 1, CLIENT_DIGITS)) end
  if QUEUE and not held then
    --@include hand_over
  end
end
return {done}
