-- Functions that change a queue.
--
--@reads lapsed wanted
--@sets  add keep_readers_out listens remove set_deadline sweep

-- Takes a waiter of either kind out. Returns whether it was there.
local function remove(waiter)
  return redis.call('ZREM', QUEUE, waiter, POLLER .. waiter, DEADLINE .. waiter) > 0
end

local function sweep()
  for waiter in pairs(lapsed()) do remove(waiter) end
end

-- Adds members. Returns false if the user lacks the permissions for queues, which must not fail a
-- release.
local function add(...)
  local is_added = type(redis.pcall('ZADD', QUEUE, ...)) == 'number'
  if is_added then redis.call('PEXPIRE', QUEUE, QUEUE_MS) end
  return is_added
end

-- A writer with a short wait must not cut the time of one with a long wait.
local function keep_readers_out(ms)
  if NOW and ms > (wanted() or -1) then add(WANTED_SCORE + NOW + ms, WANTED) end
end

-- Sets when the position of a poller expires. Returns false if the waiter has no such position.
local function set_deadline(waiter, ms)
  return NOW and redis.pcall('ZADD', QUEUE, 'XX', 'CH', DEADLINE_SCORE + NOW + ms, DEADLINE .. waiter) == 1
end

local function listens(channel)
  return (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0
end
