-- Raises `fence` for a new owner (R15). Sets `digits` and `expiry` to what has to be stored.
-- Formatting numbers takes long, and the usual case needs none.
--
--@reads fence is_clock_off now proposal
--@sets  digits expiry fence

local digits, expiry = PROPOSAL, FENCE_EXPIRY
if is_clock_off or fence >= proposal then
  -- Above the stored number whatever the clocks say, or two tokens could get one fence.
  fence = math.max(fence + 1, is_clock_off and now * 1000 or proposal)
  digits = string.format('%.0f', fence)
  -- The number is kept for as long after the fence as the client asked for after its proposal.
  expiry = string.format('%.0f', expiry - math.floor(proposal / 1000) + math.floor(fence / 1000))
else
  fence = proposal
end
