-- As extend.lua, for several keys: all or none.
--
--@ LOCK   KEYS[i]  for each key
--@ TOKEN  ARGV[1]
--@ TTL    ARGV[2]  in ms

-- A missing key is not set again: another client may have held it since (R10). All are checked
-- first, because prolonging the rest of a lost lock would only block other clients.
for i = 1, #KEYS do
  if redis.call('GET', LOCK) ~= TOKEN then return {REJECTED} end
end
for i = 1, #KEYS do
  --@include prolong
end
return {ACCEPTED}
