-- As inspect.lua, for several keys. Returns the value of the first key that is there.
--
--@ LOCK   KEYS[i]  for i from 1 to count
--@ FENCE  KEYS[count+i]  if they can have fences
--@ COUNT  ARGV[1]  the number of locks

local count, holder, longest, fence = tonumber(COUNT), false, 0, 0
for i = 1, count do
  local held = redis.call('GET', LOCK)
  if held then
    holder = holder or held
    local left = redis.call('PTTL', LOCK)
    --@include longest
  end
  if FENCE then fence = math.max(fence, tonumber(redis.call('GET', FENCE) or '0')) end
end
return {holder, longest, fence}
