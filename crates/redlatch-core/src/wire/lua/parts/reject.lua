-- Ends an acquire that `held` keeps out for `left` ms. The first digits of a token tell its
-- client's list of nodes (R20). Any other value may be in the key, too.
--
--@reads fence held left now

local digest = held and #held == TOKEN_DIGITS and string.match(string.sub(held, 1, DIGEST_DIGITS), '%x+')
return {REJECTED, left, fence, now, HINTS and tonumber(digest or '0', 16)}
