-- Reserves the free key for the first waiter whose client listens, and notifies it (R18). However
-- many waiters are gone, one release removes a bounded number of them.
local place = 0
for _ = 1, MAX_STEPS do
  local waiter, since = unpack(redis.call('ZRANGE', QUEUE, place, place, 'WITHSCORES'))
  -- Marks sort behind all waiters.
  if not waiter or #waiter ~= NONCE_DIGITS then break end
  if since % 1 == READER_SCORE and ARE_READERS_KEPT_OUT then
    place = place + 1
  else
    local client = string.sub(waiter, 1, CLIENT_DIGITS)
    local channel = NOTIFY_CHANNEL .. client
    -- A client that has not used its last reservation is stopped, and gets no further one. A user
    -- without the rights for queues fails here, and so passes over all waiters.
    local is_due = redis.pcall('ZADD', QUEUE, 'NX', 'inf', UNUSED .. client) == 1
    redis.call('ZREM', QUEUE, waiter)
    if is_due and (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) == 0 then
      -- Clients of commit c9ff9eb listen on another channel, and would not remove the mark.
      channel = CALL_CHANNEL .. client
      is_due = (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0
      if is_due then redis.call('ZREM', QUEUE, UNUSED .. client) end
    end
    if is_due then
      redis.call('SET', LOCK, waiter .. RESERVED, 'PX', RESERVATION_MS)
      redis.pcall('PUBLISH', channel, waiter)
      break
    end
  end
end
