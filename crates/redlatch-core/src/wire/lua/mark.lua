-- Replaces the token of a job by the mark that it is done, and sets how long the mark lasts.
--
--@ LOCK   KEYS[1]
--@ COPY   KEYS[2]  if the job's run has a name
--@ TOKEN  ARGV[1]
--@ TTL    ARGV[2]  in ms
--
-- Returns {ACCEPTED} or {REJECTED}.

local held, new = redis.call('GET', LOCK), TOKEN:sub(1, NONCE_DIGITS) .. DONE
if held == TOKEN then
  redis.call('SET', LOCK, new, 'PX', TTL)

  -- Nobody reads a mark, so a full cache evicts it first. The policies `volatile-*` spare a key
  -- without a ttl, such as a hash whose only field expires. If INFO is refused, assume one.
  local memory = COPY and redis.pcall('INFO', 'memory') or ''
  if type(memory) == 'table' or memory:find('policy:volatile') and not memory:find('%smaxmemory:0') then
    redis.pcall('HSET', COPY, COPY_FIELD, new)
    local answer = redis.pcall('HPEXPIRE', COPY, TTL, 'FIELDS', 1, COPY_FIELD)
    if type(answer) ~= 'table' or answer[1] ~= 1 then redis.call('DEL', COPY) end
  end
-- The mark is there if the reply to an earlier try was lost.
elseif held ~= new then
  return {REJECTED}
end
return {ACCEPTED}
