-- Sets `is_clock_off`: whether this node's time counts instead of the client's `proposal`.
-- Otherwise a client whose clock is a year ahead would move the fences of all others (R15).
--
--@reads now proposal
--@sets  is_clock_off

local is_clock_off = proposal > 0 and math.abs(proposal - now * 1000) > PROPOSAL_TOLERANCE_US
