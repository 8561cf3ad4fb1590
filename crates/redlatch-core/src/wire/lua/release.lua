-- Deletes what an attempt has left. Then a waiter joins the queue, and any other client leaves it.
-- A free key goes to the next waiter.
--
--@ LOCK   KEYS[1]
--@ QUEUE  KEYS[2]  if the lock can have one
--@ TOKEN  ARGV[1]
--  1      ARGV[2]  the number of locks
--@ SINCE  ARGV[3]  from a writer that goes on waiting: since when, in ms
--
--@ ARE_READERS_KEPT_OUT  is_wanted()
--
-- Returns {ACCEPTED}: deleted, or queued if that was asked; or {REJECTED}.

local held = redis.call('GET', LOCK)
-- The usual case: nobody waits. Redis would format numbers as floats.
if held == TOKEN and not SINCE and not (QUEUE and redis.call('ZRANGE', QUEUE, '0', '0')[1]) then
  return {redis.call('DEL', LOCK)}
end
-- Only locks with readers need the time.
local function clock()
  --@include now
  return now
end
local function is_wanted()
  local left = (tonumber(redis.pcall('ZSCORE', QUEUE, WANTED)) or 0) - WANTED_SCORE - clock()
  return left >= 0 and left <= WANTED_MS
end
local nonce, done = string.sub(TOKEN, 1, NONCE_DIGITS), REJECTED
--@include undo
if not QUEUE then return {done} end
local has_left = not SINCE and redis.call('ZREM', QUEUE, nonce) == 1
if has_left or done == ACCEPTED then
  redis.call('ZREM', QUEUE, WANTED)
-- A writer that goes on waiting for readers keeps new ones out (R19). One that polls shows this by
-- a second attempt.
elseif held == READERS_TOKEN and (SINCE or string.sub(TOKEN, ATTEMPT_AT) > '00000001') then
  redis.call('ZADD', QUEUE, WANTED_SCORE + WANTED_MS + clock(), WANTED)
  redis.call('PEXPIRE', QUEUE, QUEUE_MS)
end
-- This client is at work, so it may get another reservation.
redis.call('ZREM', QUEUE, UNUSED .. string.sub(TOKEN, 1, CLIENT_DIGITS))
if SINCE then
  -- A waiter keeps its first position: all nodes have to agree on the order.
  redis.call('ZADD', QUEUE, 'NX', SINCE, nonce)
  redis.call('PEXPIRE', QUEUE, QUEUE_MS)
  done = ACCEPTED
end
if not held then
  --@include hand_over
end
return {done}
