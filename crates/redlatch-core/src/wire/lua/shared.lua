-- All commands of a reader (R19).
--
--@ LOCK        KEYS[1]
--@ FENCE       KEYS[2]  its fence number
--@ QUEUE       KEYS[3]
--@ READERS     KEYS[4]  their tokens, by the ms at which they expire
--@ MARKER      KEYS[5]  with a restart guard
--@ QUARANTINE  KEYS[6]  with a restart guard
--@ COMMAND     ARGV[1]  acquire, seal, extend or release
--@ TOKEN       ARGV[2]
--@ TTL         ARGV[3]  in ms
--@ NUMBER      ARGV[4]  the proposal, the fence to seal, or since when it waits; 0 for none
--@ RETENTION   ARGV[5]  how long fence numbers are kept, in ms
--@ MAX_TTL     ARGV[6]  the restart guard, in ms; 0 without one
--@ HINTS       ARGV[7]  if the client reads longer answers
--
--@ ARE_READERS_KEPT_OUT  is_wanted
--
-- Returns what the script with the name of the command does.

--@include restart_guard
--@include now
local held, number = redis.call('GET', LOCK), tonumber(NUMBER)
local nonce = string.sub(TOKEN, 1, NONCE_DIGITS)
local reservation, unused = nonce .. RESERVED, UNUSED .. string.sub(TOKEN, 1, CLIENT_DIGITS)
-- If the key has another value, it was lost or revoked, and no reader may count on this node.
redis.call('ZREMRANGEBYSCORE', READERS, 0, held == READERS_TOKEN and now - 1 or 'inf')
local is_in = redis.call('ZSCORE', READERS, TOKEN)
-- For how long a waiting writer still keeps new readers out.
local wanted = (redis.call('ZSCORE', QUEUE, WANTED) or 0) - WANTED_SCORE - now
local is_wanted = wanted >= 0 and wanted <= WANTED_MS

-- The key lasts as long as its last reader.
local function update_key()
  local last = redis.call('ZRANGE', READERS, -1, -1, 'WITHSCORES')[2]
  if last then
    -- Newer servers delete a key at once whose expiry is now.
    redis.call('SET', LOCK, READERS_TOKEN, 'PXAT', string.format('%.0f', math.max(last, now + 1)))
    redis.call('PEXPIRE', READERS, string.format('%.0f', last - now + 1000))
  else
    redis.call('DEL', LOCK)
    held = false
  end
end

if COMMAND == 'release' then
  -- Its own attempts by name, unless they are many: there may be thousands of readers.
  local done, attempts, own = REJECTED, tonumber(string.sub(TOKEN, ATTEMPT_AT + 1), 16), {reservation}
  for i = 1, math.min(attempts, 50) do own[i + 1] = string.format('%se%07x', nonce, i) end
  for _, reader in ipairs(attempts > 50 and redis.call('ZRANGE', READERS, 0, -1) or own) do
    if string.sub(reader, 1, NONCE_DIGITS) == nonce and reader <= TOKEN then
      done = math.max(done, redis.call('ZREM', READERS, reader))
    end
  end
  if held == reservation then done, held = ACCEPTED, READERS_TOKEN end
  if held == READERS_TOKEN then update_key() end
  if number > 0 then
    redis.call('ZREM', QUEUE, unused)
    redis.call('ZADD', QUEUE, 'NX', number + READER_SCORE, nonce)
    redis.call('PEXPIRE', QUEUE, QUEUE_MS)
    done = ACCEPTED
  else
    redis.call('ZREM', QUEUE, nonce, unused)
  end
  if not held then
    --@include hand_over
  end
  return {done}
end

local fence = (number > 0 and redis.call('GET', FENCE) or 0) + 0
if COMMAND ~= 'acquire' and not is_in then return {REJECTED} end
if COMMAND == 'seal' then
  fence = math.max(fence, number)
  --@include store_fence
  return {ACCEPTED, fence}
end
if COMMAND == 'extend' then
  redis.call('ZADD', READERS, 'GT', now + TTL, TOKEN)
  update_key()
  return {ACCEPTED}
end

-- A reader for which the key or a place among the readers is reserved comes in, whoever waits.
if not is_in and held ~= reservation and redis.call('ZREM', READERS, reservation) == 0 then
  local left = held and redis.call('PTTL', LOCK) or wanted
  local is_kept_out = is_wanted
  if held and held ~= READERS_TOKEN then
    --@include is_taken
    is_kept_out = is_kept_out or is_taken
  end
  if is_kept_out then
    --@include reject
  end
end
local proposal = number
--@include is_clock_off
if proposal > 0 and fence == 0 then
  fence = is_clock_off and now * 1000 or proposal
  --@include store_fence
end
redis.call('ZADD', READERS, 'NX', now + TTL, TOKEN)
redis.call('ZREM', QUEUE, nonce, unused)
-- The first reader brings in those that wait.
local queue = held == READERS_TOKEN and {} or redis.call('ZRANGE', QUEUE, 0, 999, 'WITHSCORES')
for i = 1, #queue, 2 do
  local waiter = queue[i]
  if #waiter == NONCE_DIGITS and queue[i + 1] % 1 == READER_SCORE then
    redis.call('ZREM', QUEUE, waiter)
    local channel = NOTIFY_CHANNEL .. string.sub(waiter, 1, CLIENT_DIGITS)
    if (redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0) > 0 then
      redis.pcall('PUBLISH', channel, waiter)
      redis.call('ZADD', READERS, now + RESERVATION_MS, waiter .. RESERVED)
    end
  end
end
update_key()
local had_token = is_in
--@include accept
