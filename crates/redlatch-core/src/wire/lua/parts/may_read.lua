-- Whether the reader with this `nonce` may join other readers, or take a free key: unless a writer
-- that waits is ahead of it. A writer outside the queue is ahead of all (R19).
--
--@reads nonce first_writer wanted
--@sets  may_read

local function may_read()
  if not wanted() then return true end
  local writer, readers = first_writer()
  return writer and readers[nonce] ~= nil
end
