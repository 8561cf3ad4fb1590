-- As acquire.lua, for several keys: all or none.
--
--@ LOCK          KEYS[i]  for i from 1 to count
--@ FENCE         KEYS[count+i]  if a fence is wanted
--@ MARKER        KEYS[#KEYS-1]  with a restart guard
--@ QUARANTINE    KEYS[#KEYS]  with a restart guard
--@ TOKEN         ARGV[1]
--@ TTL           ARGV[2]  in ms
--@ COUNT         ARGV[3]  the number of locks
--@ PROPOSAL      ARGV[4]  the fence that the client proposes, in µs; 0 if it wants none
--@ FENCE_EXPIRY  ARGV[5]  when to forget that number, in ms
--@ MAX_TTL       ARGV[6]  the restart guard, in ms; 0 without one
--@ HINTS         ARGV[7]  if the client reads longer replies
--
--@ IS_REPAIR     (FENCE_EXPIRY=='0')  the holder writes its keys again (R22)

--@include version
--@include restart_guard
local count, proposal = tonumber(COUNT), tonumber(PROPOSAL)
local own, holder, longest, fence = 0, false, 0, 0
for i = 1, count do
  local held = redis.call('GET', LOCK)
  if held == TOKEN then
    own = own + 1
  elseif held then
    local left = redis.call('PTTL', LOCK)
    --@include is_taken
    if is_taken then
      holder = holder or held
      --@include longest
    end
  end
  -- One number above all, so that two locks which share any key are ordered by it.
  local last = proposal > 0 and redis.call('GET', FENCE)
  if last then fence = math.max(fence, tonumber(last)) end
end
--@include now
-- If only some keys have the token, the others were lost, and another client may have had them.
if holder or (own > 0 and own < count) then
  local held, left = holder, longest
  --@include reject
end
--@include is_clock_off
-- A repeated command changes nothing, unless the numbers were evicted in between. They are written
-- before the keys, so that a script which fails half-way leaves no lock.
if proposal > 0 and (own == 0 or fence == 0) then
  --@include raise_fence
  for i = 1, count do redis.call('SET', FENCE, digits, 'PXAT', expiry) end
end
if own == 0 then
  for i = 1, count do redis.call('SET', LOCK, TOKEN, 'PX', TTL) end
end
local had_token = own > 0
--@include accept
