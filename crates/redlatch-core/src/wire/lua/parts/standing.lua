-- Ends the script with the standing of the poller with this `nonce` and `since`, and the ms for
-- which the key is still `held`.
--
--@reads held nonce since lapsed may_read? range wanted

local gone = lapsed()
-- A poller stays in the queue for a moment after its turn has come.
if held then gone[string.sub(held, 1, NONCE_DIGITS)] = true end
local pollers = range(POLLER_SCORE, POLLER_SCORE + since, '0', MAX_STEPS)
-- In Lua 5.4 a quotient is a float, which Dragonfly would return as a string.
local ahead, has_place = math.floor(#range('0', since, '0', MAX_STEPS) / 2), #pollers == 2 * MAX_STEPS
for i = 1, #pollers, 2 do
  local poller = string.sub(pollers[i], 2)
  if poller == nonce then
    has_place = not gone[nonce]
    break
  end
  if not gone[poller] then ahead = ahead + 1 end
end
local standing, is_read = has_place and ahead or JOIN, held == READERS_TOKEN
if held == nonce .. RESERVED then
  standing = TURN
elseif IS_READER and is_read then
  if may_read() or redis.call('ZSCORE', READERS, nonce .. RESERVED) then standing = TURN end
elseif is_read then
  -- A peek writes nothing, so the writer has to join again to keep new readers out (R19).
  if not wanted() then standing = JOIN end
elseif not held and not (IS_READER and not may_read()) then
  -- The key has expired, so no release has handed it over. If this poller is not the first, the
  -- release with which it joins again reserves the key for the first waiter.
  standing = ahead == 0 and TURN or JOIN
end
return {ACCEPTED, standing, held and redis.call('PTTL', LOCK) or -1}
