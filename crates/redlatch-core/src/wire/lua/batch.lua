-- Runs the commands of several locks, in their order. It has only the usual cases of acquire.lua.
-- In any other case, and for a key of another type, it leaves the lock as it is, and the client
-- sends that command alone.
--
-- KEYS has the keys of each command in turn, and ARGV those of its arguments that are not always
-- the same. They begin at `key` and `at`.
--
--@ KINDS         ARGV[1]      a letter for each command: see batch.rs
--@ LOCK          KEYS[key]
--@ FENCE         KEYS[key+1]
--@ QUEUE         KEYS[key+1]
--@ MARKER        KEYS[key+2]  the same in all commands
--@ QUARANTINE    KEYS[key+3]  likewise
--@ TOKEN         ARGV[at]
--@ TTL           ARGV[at+1]
--@ PROPOSAL      ARGV[at+2]
--@ FENCE_EXPIRY  ARGV[at+3]
--@ MAX_TTL       ARGV[at+4]   with a restart guard
--
--@ IS_REPAIR     (FENCE_EXPIRY=='0')
--@ HINTS         true
--@ WAIT          false        no release in a batch joins a queue
--@ ROLE_SCORE    0
--@ NOW           clock()
--
--@ IS_RELEASE    114          r
--@ IS_FENCED     102          f
--@ IS_UNFENCED   117          u
--@ IS_GUARDED    103          g
--
-- Returns ACCEPTED, REJECTED or ALONE for each command. The fence of an accepted acquire is its
-- proposal, and a rejected one gets the whole reply of acquire.lua.
-- Without commands it returns the run_id of a standalone server, which shows where a proxy sends
-- the given key.

if KINDS == '' then
  --@include run_id
  return string.find(server, '_mode:standalone') and run_id or ''
end

-- `try` gives a table for a key of another type, which must not fail its neighbours.
local KEYS, ARGV, call, try, tonumber = KEYS, ARGV, redis.call, redis.pcall, tonumber
local key, at, answers, may_vote = 1, 2, {}, {}
--@include clock

local function refusal_of_guard()
  --@include restart_guard
end

local function is_let_in_by_guard()
  -- INFO takes longer than all the rest.
  if may_vote[TTL] == nil then may_vote[TTL] = not refusal_of_guard() end
  return may_vote[TTL]
end

-- Replies to an acquire that the batch has not accepted. Sent again, its rejection would come a
-- round trip late, perhaps after the other nodes have granted what its digest would prevent (R20).
local function reject(fence)
  local held = try('GET', LOCK)
  if type(held) ~= 'string' or held == TOKEN or not (fence and clock()) then return ALONE end
  local left = call('PTTL', LOCK)
  --@include is_taken
  if not is_taken then return ALONE end
  --@include reject
end

local function acquire()
  local proposal, fence = tonumber(PROPOSAL), 0
  if proposal > 0 then
    fence = tonumber(try('GET', FENCE) or 0)
    -- The reply has no room for a fence, so the proposal itself has to be above the stored number.
    -- Otherwise this node could give one number to two tokens (R15).
    if not (fence and fence < proposal and (now or clock())) then return reject(fence) end
    --@include is_clock_off
    if is_clock_off then return reject(fence) end
  end
  -- NX also refuses a key of another type. A full server refuses it, but no release beside it.
  local answer = try('SET', LOCK, TOKEN, 'NX', 'PX', TTL)
  if not answer or answer.err then return reject(fence) end
  -- If the key stayed without its fence, acquire.lua would grant it with the previous holder's.
  if proposal > 0 and try('SET', FENCE, PROPOSAL, 'PXAT', FENCE_EXPIRY).err then
    call('DEL', LOCK)
    return ALONE
  end
  return ACCEPTED
end

-- The keys of releases that follow each other, as a list and as a set. One DEL removes them all.
local released = {}

local function delete_released()
  call('DEL', unpack(released))
  released = {}
end

local function release_unusual()
  local held = call('GET', LOCK)
  --@include release
end

local function release()
  -- A key in `released` is still there, but a second release must find it gone, as it would alone.
  if not released[LOCK] and try('GET', LOCK) == TOKEN and try('PTTL', QUEUE) == NO_KEY then
    released[#released + 1], released[LOCK] = LOCK, true
    return ACCEPTED
  end
  -- Not left to the client: once a majority has confirmed the release, the application may close
  -- its connections, and this node would keep the key.
  if released[1] then delete_released() end
  local has_worked, answer = pcall(release_unusual)
  return has_worked and answer[1] or ALONE
end

local function extend()
  local held = try('GET', LOCK)
  if held ~= TOKEN then return type(held) == 'table' and ALONE or REJECTED end
  --@include prolong
  return ACCEPTED
end

for i, kind in ipairs({string.byte(KINDS, 1, -1)}) do
  -- Any other command has to see the releases before it. An extension would otherwise be accepted
  -- for a key that this script then deletes.
  if kind ~= IS_RELEASE and released[1] then delete_released() end
  if kind == IS_RELEASE then
    answers[i], key, at = release(), key + 2, at + 1
  elseif kind == IS_FENCED then
    answers[i], key, at = acquire(), key + 2, at + 4
  elseif kind == IS_UNFENCED then
    answers[i], key, at = acquire(), key + 1, at + 4
  elseif kind == IS_GUARDED then
    answers[i], key, at = is_let_in_by_guard() and acquire() or ALONE, key + 4, at + 5
  else
    answers[i], key, at = extend(), key + 1, at + 2
  end
end
if released[1] then delete_released() end
return answers
