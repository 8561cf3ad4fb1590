-- Sets `is_taken`: whether `held`, which is another token and lives for `left` ms, keeps this
-- client out. A reservation does not if it is for this waiter, nor if it outlasts its time because
-- this node's clock was set back (R18). Nor does it keep out a repair: a standby's failed attempts
-- keep an empty node reserved without a gap (R22).
--
--@reads held left
--@sets  is_taken

local is_taken = string.sub(held, ATTEMPT_AT) ~= RESERVED
  or (not IS_REPAIR and left <= RESERVATION_MS and held ~= string.sub(TOKEN, 1, NONCE_DIGITS) .. RESERVED)
