-- Puts the waiter with this `nonce` into the queue, or takes it out (R18). Sets `kind`, `place_ms`
-- and `since` from what it says, and `has_left` and `is_queued`.
--
--@reads held nonce add listens remove set_deadline sweep waiter_behind
--@sets  done held has_left is_queued kind place_ms since

local kind, place_ms, since = string.match(WAIT or '', '^(%a)(%d+)/(%d+)$')
local client = string.sub(nonce, 1, CLIENT_DIGITS)
if kind == LISTENS then
  -- A cluster counts only the subscribers of one server, and some services and users may not notify
  -- from a script. Nobody listens to the second channel.
  local channel = NOTIFY_CHANNEL .. client
  if not listens(channel) or type(redis.pcall('PUBLISH', channel .. '-', '')) ~= 'number' then kind = POLLS end
end
since = since and since + ROLE_SCORE
-- A release shows that this client is not stopped, so it may get another reservation.
redis.call('ZREM', QUEUE, UNUSED .. client)
local has_left, is_queued = false, false
if kind == LISTENS then
  redis.call('ZREM', QUEUE, POLLER .. nonce, DEADLINE .. nonce)
  -- It keeps its first position: all nodes have to agree on the order.
  is_queued = add('NX', since, nonce)
else
  has_left = remove(nonce)
  is_queued = kind == POLLS and NOW
    and add(POLLER_SCORE + since, POLLER .. nonce, DEADLINE_SCORE + NOW + place_ms, DEADLINE .. nonce)
end
sweep()
if is_queued then
  done = ACCEPTED
  -- Waiters that join together reach the nodes in any order. The nodes agree on the next holder
  -- because the reservation of a poller moves to an earlier waiter.
  if held and string.sub(held, ATTEMPT_AT) == RESERVED and waiter_behind(0, 0) == nonce
    and set_deadline(string.sub(held, 1, NONCE_DIGITS), PLACE_MS) then
    redis.call('DEL', LOCK)
    held = false
  end
end
