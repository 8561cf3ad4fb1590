-- Extends the expiry of a key that holds a token.
--
--@ LOCK   KEYS[1]
--@ TOKEN  ARGV[1]
--@ TTL    ARGV[2]  in ms
--
-- Returns {ACCEPTED} or {REJECTED}.

-- A missing key is not set again: another client may have held the lock since (R10).
if redis.call('GET', LOCK) ~= TOKEN then return {REJECTED} end
--@include prolong
return {ACCEPTED}
