-- Tells a node that has never voted that it cannot have forgotten anything (R16).
--
--@ MARKER  KEYS[1]  of the restart guard
--
-- Returns {ACCEPTED} or, if it has a marker already, {REJECTED}.

-- A marker of another process means a restart, which must lead to a quarantine.
if redis.call('GET', MARKER) then return {REJECTED} end
--@include run_id
redis.call('SET', MARKER, run_id)
return {ACCEPTED}
