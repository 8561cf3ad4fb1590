-- A digest of the other scripts, so that the SHA of an acquire changes with any of them. A node
-- that has only another version's scripts then refuses the acquire. Otherwise a user who may not
-- send scripts would get a lock, and then fail to release it or to mark its job as done.
--
-- It shares no variable with the including file.

local _ = '11cc9522'
