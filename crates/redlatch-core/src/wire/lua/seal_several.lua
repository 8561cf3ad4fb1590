-- As seal.lua, for several keys: all or none.
--
--@ LOCK       KEYS[i]  for i from 1 to count
--@ FENCE      KEYS[count+i]
--@ TOKEN      ARGV[1]
--@ AT_LEAST   ARGV[2]  the fence to raise them to
--@ COUNT      ARGV[3]  the number of locks
--@ RETENTION  ARGV[4]  how long fences are kept, in ms

local fence, count = tonumber(AT_LEAST), tonumber(COUNT)
for i = 1, count do
  -- Without the token, the number may belong to a later holder.
  if redis.call('GET', LOCK) ~= TOKEN then return {REJECTED} end
  fence = math.max(fence, tonumber(redis.call('GET', FENCE) or '0'))
end
for i = 1, count do
  --@include store_fence
end
return {ACCEPTED, fence}
