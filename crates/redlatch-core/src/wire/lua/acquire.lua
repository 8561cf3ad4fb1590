-- Takes a free key for a token, and raises its fence.
--
--@ LOCK          KEYS[1]
--@ FENCE         KEYS[2]  its fence; any key if no fence is wanted
--@ MARKER        KEYS[3]  with a restart guard
--@ QUARANTINE    KEYS[4]  with a restart guard
--@ TOKEN         ARGV[1]
--@ TTL           ARGV[2]  in ms
--  1             ARGV[3]  the number of locks
--@ PROPOSAL      ARGV[4]  the fence that the client proposes, in µs; 0 if it wants none
--@ FENCE_EXPIRY  ARGV[5]  when to forget that number, in ms
--@ MAX_TTL       ARGV[6]  the restart guard, in ms; 0 without one
--@ HINTS         ARGV[7]  if the client reads longer replies
--
--@ IS_REPAIR     (FENCE_EXPIRY=='0')  the holder writes its key again (R22)
--
-- Returns {ACCEPTED, fence}, and this node's time if that counts instead of the proposal;
-- {REJECTED, ms until the key is free (-1: never), fence, time}; or {QUARANTINED, ms}. With hints,
-- the first has the time or 0, and whether it had the token; the second adds the holder's digest.

--@include version
--@include restart_guard
local held, proposal = redis.call('GET', LOCK), tonumber(PROPOSAL)
-- Adding 0 raises an error if the stored fence is not a number.
local fence = tonumber(proposal > 0 and redis.call('GET', FENCE) or 0) + 0
--@include now
-- Its own token is accepted: a client sends a command again if the reply was lost.
if held and held ~= TOKEN then
  local left = redis.call('PTTL', LOCK)
  --@include is_taken
  if is_taken then
    --@include reject
  end
end
--@include is_clock_off
-- A repeated command changes nothing, unless the number was evicted in between.
if proposal > 0 and (held ~= TOKEN or fence == 0) then
  --@include raise_fence
  -- Before the key, so that a script which fails half-way leaves no lock.
  redis.call('SET', FENCE, digits, 'PXAT', expiry)
end
if held ~= TOKEN then redis.call('SET', LOCK, TOKEN, 'PX', TTL) end
local had_token = held == TOKEN
--@include accept
