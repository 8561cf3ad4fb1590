-- Replaces the value of a lock, to revoke it. The key lives as long as before, so its holder still
-- excludes all others.
--
--@ LOCK     KEYS[1]
--@ COPY     KEYS[2]  if the name may be that of a job's run
--@ TOKEN    ARGV[1]  the new value
--@ PATTERN  ARGV[2]  matches the tokens that may be replaced; if it is empty, any text may be
--
-- Returns {ACCEPTED} or {REJECTED}, and an error if the key is of another type.

local held = redis.call('GET', LOCK)
if not held then
  --@include restore
end
-- Every lock expires, so a key that does not is the record of an application.
if redis.call('PTTL', LOCK) < 0 then return {REJECTED} end
if PATTERN ~= '' and not (#held == TOKEN_DIGITS and held:find(PATTERN)) then return {REJECTED} end
redis.call('SET', LOCK, TOKEN, 'KEEPTTL')
if COPY then redis.call('DEL', COPY) end
return {ACCEPTED}
