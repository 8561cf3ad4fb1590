-- Deletes what an attempt has left. Then a waiter joins the queue, and any other client leaves it.
-- A free key goes to the next waiter.
--
--@ LOCK         KEYS[1]
--@ QUEUE        KEYS[2]  if the lock can have one
--@ TOKEN        ARGV[1]
--@ WAIT         ARGV[2]  how it waits, for how many ms its position lasts, '/', since when; or 1
--
--@ IS_READER    false
--@ READERS      KEYS[3]  never used
--@ ROLE_SCORE   0
--@ NOW          clock()
--
-- Returns {ACCEPTED}: deleted, or queued if it wanted to be; or {REJECTED}. A poller gets the reply
-- of peek.lua.

local held = redis.call('GET', LOCK)
-- The usual case: no client waits, not even this one. The token is compared because the lease may
-- have ended, and the key may be another client's. The range is given as strings, which Redis does
-- not have to format as floats.
if held == TOKEN and WAIT == '1' and not (QUEUE and redis.call('ZRANGE', QUEUE, '0', '0')[1]) then
  return {redis.call('DEL', LOCK)}
end
--@include release
--@include standing
