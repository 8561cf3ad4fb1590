-- Releases a key that is `held`, in any case but the usual one. Returns, unless it has queued a
-- poller.
--
--@reads held
--@sets  held nonce since clock lapsed range wanted

local nonce, done = string.sub(TOKEN, 1, NONCE_DIGITS), REJECTED
--@include undo
if not QUEUE then return {done} end
--@include clock
--@include queue
--@include queue_writes
--@include join
local waits = kind and kind ~= LEAVES
if not waits and (has_left or done == ACCEPTED) then
  -- Only the last writer to leave lets readers in. A writer that waits behind too many readers to
  -- be seen keeps them out again when it next joins.
  if wanted() and type(first_writer()) ~= 'string' then redis.call('ZREM', QUEUE, WANTED) end
-- A session without a queue position shows only by a second attempt that it waits (R19).
elseif held == READERS_TOKEN and (waits or not kind and string.sub(TOKEN, ATTEMPT_AT) > '00000001') then
  keep_readers_out(tonumber(place_ms or PLACE_MS))
end
-- The key is reserved in this script, or the client that released it would take it again before any
-- waiter. It stays free if a writer waits only outside the queue: that writer would never get it if
-- it went from reader to reader.
if not held and (not wanted() or first_writer()) then
  --@include hand_over
end
if not is_queued or kind ~= POLLS then return {done} end
