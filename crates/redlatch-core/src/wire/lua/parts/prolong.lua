-- Lets the key live for at least the ttl. A delayed extension must not cut what a later one has
-- promised (R10).
--
-- It shares no variable with the including file.

local left = redis.call('PTTL', LOCK)
-- -1 is a key that never expires, whose life PEXPIRE would shorten too.
if left >= 0 and left < tonumber(TTL) then redis.call('PEXPIRE', LOCK, TTL) end
