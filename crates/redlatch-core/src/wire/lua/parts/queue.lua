-- Functions that read a queue. Its members lie in bands of scores (see names.rs), so each of them
-- reads a bounded part, and needs no permission but ZRANGE.
--
--@sets  first_writer lapsed range waiter_behind wanted

local function range(from, to, skip, limit)
  return redis.call('ZRANGE', QUEUE, from, to, 'BYSCORE', 'LIMIT', skip, limit, 'WITHSCORES')
end

-- For how many ms a waiting writer still keeps new readers out, if one does (R19).
local function wanted()
  local score = range(WANTED_SCORE, POLLER_SCORE, '0', '1')[2]
  -- In Lua 5.4 the difference is a float, which Dragonfly would return as a string.
  local left = score and NOW and math.floor(score - WANTED_SCORE - NOW)
  -- A mark that lasts for longer was set before this node's clock was set back.
  return left and left >= 0 and left <= PLACE_MS and left
end

-- The nonces of pollers whose queue positions have expired, as a set.
local function lapsed()
  local nonces = {}
  if range(DEADLINE_SCORE, LAST_SCORE, '0', '1')[1] and NOW then
    local deadlines = range(DEADLINE_SCORE, DEADLINE_SCORE + NOW - 1, '0', MAX_STEPS)
    for i = 1, #deadlines, 2 do nonces[string.sub(deadlines[i], 2)] = true end
  end
  return nonces
end

-- The first waiter behind so many listeners and pollers: its nonce, whether it is a reader, and
-- whether it polls.
local function waiter_behind(listeners, pollers)
  local listener, since = unpack(range('0', WANTED_SCORE, listeners, '1'))
  local poller, score = unpack(range(POLLER_SCORE, DEADLINE_SCORE, pollers, '1'))
  if poller and not (listener and since + 0 <= score - POLLER_SCORE) then
    return string.sub(poller, 2), score % 1 == READER_SCORE, true
  end
  return listener, listener and since % 1 == READER_SCORE
end

-- The first writer, and the readers that are ahead of it: whether each of them polls, by its nonce,
-- and their nonces in order. The writer is `true` if the readers are too many to tell.
local function first_writer()
  local readers, pollers = {}, 0
  for seen = 0, MAX_STEPS - 1 do
    local waiter, is_reader, polls = waiter_behind(seen - pollers, pollers)
    if not is_reader then return waiter, readers end
    readers[seen + 1], readers[waiter] = waiter, polls or false
    if polls then pollers = pollers + 1 end
  end
  return true, readers
end
