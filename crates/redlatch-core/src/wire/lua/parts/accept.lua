-- Ends an acquire with `fence`. The client corrects its clock by this node's. If the node
-- `had_token`, the client may have one server twice in its list.
--
--@reads fence had_token is_clock_off now

if HINTS then return {ACCEPTED, fence, is_clock_off and now or 0, had_token and 1 or 0} end
return {ACCEPTED, fence, is_clock_off and now or nil}
