-- Extends the expiry of a key that holds a token.
--
--@ LOCK   KEYS[1]
--@ COPY   KEYS[2]  if the token is a claim on a job, which may be done although its mark is gone
--@ TOKEN  ARGV[1]
--@ TTL    ARGV[2]  in ms
--
-- Returns {ACCEPTED} or {REJECTED}.

local held = redis.call('GET', LOCK)
if held == TOKEN then
  --@include restore
end
-- A missing key is not set again: another client may have held the lock since (R10).
if held ~= TOKEN then return {REJECTED} end
--@include prolong
return {ACCEPTED}
