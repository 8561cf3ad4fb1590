-- As release.lua, for several keys. Their waiters are in no queue, but each key has those of other
-- locks.
--
--@ LOCK   KEYS[i]  for i from 1 to count
--@ QUEUE  KEYS[count+i]  if they can have queues
--@ TOKEN  ARGV[1]
--@ COUNT  ARGV[2]  the number of locks
--
--@ NOW    clock()
--
-- Returns {ACCEPTED} if it has deleted all keys. Otherwise another client may have had one.

local count, nonce, answer = tonumber(COUNT), string.sub(TOKEN, 1, NONCE_DIGITS), ACCEPTED
--@include clock
for i = 1, count do
  local held, done = redis.call('GET', LOCK), REJECTED
  --@include undo
  if done == REJECTED then answer = REJECTED end
  if QUEUE and redis.call('ZRANGE', QUEUE, '0', '0')[1] then
    --@include queue
    --@include queue_writes
    remove(nonce)
    redis.call('ZREM', QUEUE, UNUSED .. string.sub(TOKEN, 1, CLIENT_DIGITS))
    sweep()
    if not held then
      --@include hand_over
    end
  end
end
return {answer}
