-- Reserves the free key for the first live waiter, and sets `held` (R18). However many waiters are
-- gone, one release removes a bounded number of them.
--
--@reads held listens remove set_deadline waiter_behind
--@sets  held

-- A client removes its own mark with its next release, which never comes if it has ended. Without a
-- subscription it gets no reservation anyway.
for _, mark in ipairs(redis.call('ZRANGE', QUEUE, 'inf', 'inf', 'BYSCORE', 'LIMIT', '0', MAX_STEPS)) do
  if not listens(NOTIFY_CHANNEL .. string.sub(mark, 2)) then redis.call('ZREM', QUEUE, mark) end
end
for _ = 1, MAX_STEPS do
  local waiter, _, polls = waiter_behind(0, 0)
  if not waiter then break end
  local client = string.sub(waiter, 1, CLIENT_DIGITS)
  local channel, is_due = NOTIFY_CHANNEL .. client, polls
  -- A poller stays first in the queue until its reservation ends, so that this can still move.
  if not (polls and set_deadline(waiter, RESERVATION_MS)) then
    -- A client that has not used its last reservation is stopped, and gets no further one. A user
    -- without the permissions for queues fails here, and so passes over all listeners.
    is_due = polls or redis.pcall('ZADD', QUEUE, 'NX', 'inf', UNUSED .. client) == 1
    remove(waiter)
  end
  if is_due and not polls and not listens(channel) then
    -- The client is gone, and will not remove its mark.
    is_due = false
    redis.call('ZREM', QUEUE, UNUSED .. client)
  end
  if is_due then
    -- No attempt has this number, so a reservation is no vote: the waiter still has to acquire. It
    -- expires soon, because the waiter may have crashed.
    held = waiter .. RESERVED
    redis.call('SET', LOCK, held, 'PX', RESERVATION_MS)
    if not polls then redis.pcall('PUBLISH', channel, waiter) end
    break
  end
end
