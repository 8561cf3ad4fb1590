-- Replaces the token of a job by the mark that it is done, and sets how long the mark lasts.
--
--@ LOCK   KEYS[1]
--@ TOKEN  ARGV[1]
--@ TTL    ARGV[2]  in ms
--
-- Returns {ACCEPTED} or {REJECTED}.

local held, new = redis.call('GET', LOCK), TOKEN:sub(1, NONCE_DIGITS) .. DONE
if held == TOKEN then
  redis.call('SET', LOCK, new, 'PX', TTL)
-- The mark is there if the reply to an earlier try was lost.
elseif held ~= new then
  return {REJECTED}
end
return {ACCEPTED}
