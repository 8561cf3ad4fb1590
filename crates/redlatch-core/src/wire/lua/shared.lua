-- All commands of a reader (R19).
--
--@ LOCK        KEYS[1]
--@ FENCE       KEYS[2]  its fence
--@ QUEUE       KEYS[3]
--@ READERS     KEYS[4]  their tokens, by the ms at which they expire
--@ MARKER      KEYS[5]  with a restart guard
--@ QUARANTINE  KEYS[6]  with a restart guard
--@ COMMAND     ARGV[1]  acquire, seal, extend or release
--@ TOKEN       ARGV[2]
--@ TTL         ARGV[3]  in ms
--@ NUMBER      ARGV[4]  the proposal or the fence to seal; 0 for none
--@ RETENTION   ARGV[5]  how long fences are kept, in ms
--@ MAX_TTL     ARGV[6]  the restart guard, in ms; 0 without one
--@ HINTS       ARGV[7]  if the client reads longer replies
--@ WAIT        ARGV[7]  in a release: as in release.lua
--
--@ IS_READER    true
--@ IS_REPAIR    false
--@ ROLE_SCORE   READER_SCORE
--@ NOW          now
--
-- Returns what the script with the name of the command does.

--@include restart_guard
--@include now
local held, number = redis.call('GET', LOCK), tonumber(NUMBER)
local nonce = string.sub(TOKEN, 1, NONCE_DIGITS)
local reservation = nonce .. RESERVED
-- If the key has another value, it was lost or revoked, and no reader may count on this node.
local is_read = held == READERS_TOKEN
redis.call('ZREMRANGEBYSCORE', READERS, 0, is_read and now - 1 or 'inf')
local is_in = is_read and COMMAND ~= 'release' and redis.call('ZSCORE', READERS, TOKEN)
--@include queue
--@include queue_writes
--@include may_read

-- Most readers have no rivals, and can skip all calls that concern the queue.
local function has_queue()
  return redis.call('ZRANGE', QUEUE, '0', '0')[1]
end

-- Only the key keeps writers out, so it lasts as long as its last reader. A `fence` that is given
-- lasts at least as long, and is stored with a zero before it, which marks it as that of readers.
-- `last` is when the last reader expires, if the caller knows that.
local function update_key(fence, last)
  last = last or redis.call('ZRANGE', READERS, -1, -1, 'WITHSCORES')[2]
  if last then
    -- `math.max` of Lua 5.4 takes no strings.
    last = tonumber(last)
    if fence then
      local expiry = math.max(math.floor(fence / 1000), last) + RETENTION
      redis.call('SET', FENCE, string.format('0%.0f', fence), 'PXAT', string.format('%.0f', expiry))
    end
    -- Newer servers delete a key immediately if its expiry is now.
    redis.call('SET', LOCK, READERS_TOKEN, 'PXAT', string.format('%.0f', math.max(last, now + 1)))
    redis.call('PEXPIRE', READERS, string.format('%.0f', last - now + 1000))
  else
    redis.call('DEL', LOCK)
    held = false
  end
end

-- Reads one entry more than an acquire can reserve. With so many, it assumes that one is a reader.
local function has_only_reservations()
  for i, reader in ipairs(redis.call('ZRANGE', READERS, 0, MAX_STEPS)) do
    if i > MAX_STEPS or string.sub(reader, ATTEMPT_AT) ~= RESERVED then return false end
  end
  return true
end

if COMMAND == 'release' then
  -- Its own attempts by name, unless they are many: there may be thousands of readers.
  local done, attempts, own = REJECTED, tonumber(string.sub(TOKEN, ATTEMPT_AT + 1), 16), {reservation}
  if attempts <= 50 then
    for i = 1, attempts do own[i + 1] = string.format('%se%07x', nonce, i) end
  else
    for _, reader in ipairs(redis.call('ZRANGE', READERS, 0, -1)) do
      -- Not a later attempt: this release may be delayed, and that attempt may hold the lock (R4).
      if string.sub(reader, 1, NONCE_DIGITS) == nonce and reader <= TOKEN then own[#own + 1] = reader end
    end
  end
  if redis.call('ZREM', READERS, unpack(own)) > 0 then done = ACCEPTED end
  if held == reservation then done, held = ACCEPTED, READERS_TOKEN end
  if held == READERS_TOKEN then update_key() end
  if not WAIT and not has_queue() then return {done} end
  local was_in = done == ACCEPTED
  --@include join
  -- This reader's attempt has failed, and it waits again. It may have reserved places for other
  -- waiting readers, whose attempts would do the same. The key of an empty node would then never be
  -- free for the repair of the writer that they all wait for (R22).
  if was_in and is_queued and held == READERS_TOKEN and has_only_reservations() then
    redis.call('DEL', LOCK, READERS)
    held = false
  end
  -- A writer outside the queue would never find the key free if it went from reader to reader.
  if not held and (not wanted() or first_writer()) then
    --@include hand_over
  end
  if not is_queued or kind ~= POLLS then return {done} end
  --@include standing
end

local stored = (number > 0 or COMMAND == 'extend') and redis.call('GET', FENCE) or ''
-- Adding 0 raises an error if the stored fence is not a number. Without `tonumber`, gopher-lua
-- would read the leading zero as the sign of an octal number.
local fence, is_of_readers = tonumber('0' .. stored) + 0, string.sub(stored, 1, 1) == '0'
-- A reader that is gone is not added again: a writer may have held the lock since (R10).
if COMMAND ~= 'acquire' and not is_in then return {REJECTED} end
if COMMAND == 'seal' then
  fence = math.max(fence, number)
  update_key(fence)
  return {ACCEPTED, fence}
end
if COMMAND == 'extend' then
  -- GT, because an extension must never cut what an earlier reply has promised (R10).
  redis.call('ZADD', READERS, 'GT', now + TTL, TOKEN)
  -- If the node forgot their fence, the next reader would get a higher one.
  update_key(is_of_readers and fence)
  return {ACCEPTED}
end

local has_waiters = has_queue()
if has_waiters then sweep() end
-- A reader with a reservation, of the key or among the readers, is admitted even if a writer waits.
if not is_in and held ~= reservation and not (is_read and redis.call('ZREM', READERS, reservation) > 0) then
  local left = held and redis.call('PTTL', LOCK) or has_waiters and wanted()
  local is_kept_out = false
  if held and not is_read then
    --@include is_taken
    is_kept_out = is_taken
  end
  -- `may_read` comes last, because it may walk through the queue.
  if is_kept_out or has_waiters and not may_read() then
    --@include reject
  end
end
local proposal = number
--@include is_clock_off
-- The first reader after a writer raises the number, and readers that overlap share it: one that
-- stores its fence must reject the late writer, but not another reader (R19). A step of one is the
-- same on all nodes, whichever reader comes first.
if proposal > 0 and not (is_of_readers and is_read) then
  local time = is_clock_off and now * 1000 or proposal
  if not is_of_readers then fence = fence > 0 and fence + 1 or time end
  -- The node may have come back with an older number. Racing readers agree on the whole second.
  fence = math.max(fence, time - time % 1000000)
end
-- NX, because a repeated acquire must not replace the expiry that an extension has set.
redis.call('ZADD', READERS, 'NX', now + TTL, TOKEN)
if has_waiters then
  remove(nonce)
  redis.call('ZREM', QUEUE, UNUSED .. string.sub(TOKEN, 1, CLIENT_DIGITS))
  -- It brings in the readers that are ahead of all writers. Only the first does so while a writer
  -- waits outside the queue, or there would be no end to them.
  local writer, readers = first_writer()
  for _, reader in ipairs((not is_read or writer or not wanted()) and readers or {}) do
    local channel = NOTIFY_CHANNEL .. string.sub(reader, 1, CLIENT_DIGITS)
    remove(reader)
    if readers[reader] or listens(channel) then
      redis.call('ZADD', READERS, now + RESERVATION_MS, reader .. RESERVED)
      if not readers[reader] then redis.pcall('PUBLISH', channel, reader) end
    end
  end
  -- A writer that joined while another writer held the lock has not kept readers out yet.
  if not is_read and writer and writer ~= true then
    local deadline = redis.call('ZSCORE', QUEUE, DEADLINE .. writer)
    keep_readers_out(deadline and math.min(deadline - DEADLINE_SCORE - now, PLACE_MS) or PLACE_MS)
  end
end
local is_alone = not (is_read or has_waiters)
update_key(proposal > 0 and fence, is_alone and now + TTL)
local had_token = is_in
--@include accept
