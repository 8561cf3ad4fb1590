-- Deletes the key if `held` is this token or an earlier one with its `nonce`. Earlier attempts were
-- abandoned before this one began, and their releases may be lost; a later one may hold the lock
-- (R4).
--
--@reads held nonce
--@sets  done held

if held and #held == TOKEN_DIGITS and string.sub(held, 1, NONCE_DIGITS) == nonce and held <= TOKEN then
  done, held = redis.call('DEL', LOCK), false
end
