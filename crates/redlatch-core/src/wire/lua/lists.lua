-- Reads the lists of nodes that clients have registered, and registers one. No lock depends on
-- them.
--
--@ SETTINGS  KEYS[1]
--@ RANDOM    ARGV[1]  the same for all nodes of one round
--@ INDEX     ARGV[2]  this node's index in the client's list
--@ NEW_ID    ARGV[3]  an id for a node that has none, or '' to write nothing
--
-- To register a list, also:
--@ GUARD     ARGV[4]  the client's restart guard, in ms
--@ CLIENT    ARGV[5]  its name
--@ KEEP      ARGV[6]  for how many ms the list counts
--@ COUNT     ARGV[7]  the number of nodes
--@ BY_NAMES  ARGV[8]  1 if the ids come from this client's addresses
--@ NAMES     ARGV[9]  a hash of those addresses
--  ids       ARGV[10] and on, of the nodes that have replied
--
--@ MAX_LISTS       16
--@ MONTH_MS        2592000000  how long the settings are kept
--@ MAX_KEEP_MS     90000000  a day and an hour
--@ FIRST_KEEP_MS   3900000  how long a list of commit 45a02a2 counts
--
-- Returns the id of the server, its policy if it may evict keys, and the settings as they were,
-- with only the lists that still count.

local old = redis.call('GET', SETTINGS) or ''
local now = redis.call('TIME')[1] * 1000
local function field(name) return string.match(' ' .. old, ' ' .. name .. '=(%S*)') end
local lists, all = {}, old
if field('nodes') and not field('list') then
  -- A client of commit 45a02a2 has stored this: only its own list, which it renewed once an hour.
  local at = now - MONTH_MS + redis.call('PTTL', SETTINGS)
  all = string.format(' list=%s/0/0/%s/%d/%d/', field('nodes'), field('ids'), at, at + FIRST_KEEP_MS)
end
for list, ends in string.gmatch(all, '( list=%S+/(%d+)/%S*)') do
  -- One that counts for longer was written before this node's clock was set back.
  if ends - now > 0 and ends - now < MAX_KEEP_MS then lists[#lists + 1] = list end
end
local server = string.match(tostring(redis.pcall('INFO', 'server')), 'run_id:(%x+)')
-- Some services report `run_id:0` for all their servers.
if server and not string.find(server, '[^0]') then server = nil end
local head = string.format('id=%s born=%d', field('id') or NEW_ID, field('born') or now)
local new = not field('id') and head or old
if not server then
  -- A client that queries this server twice finds its own mark.
  server = string.match(old, ' seen=(' .. RANDOM .. '%d+)') or RANDOM .. INDEX
  new = string.gsub(new, ' seen=%S*', '') .. ' seen=' .. server
end
-- A client that shares its connection cannot send INFO itself, which makes some proxies close it.
local memory = tostring(redis.pcall('INFO', 'memory'))
local policy = not string.find(memory, '%smaxmemory:0') and string.match(memory, 'maxmemory_policy:(%S+)')
local evicts = policy and policy ~= 'noeviction' and ' evicts=' .. policy or ''
local answer = string.format('server=%s%s now=%d %s guard=%s%s',
  server, evicts, now, head, field('restart_guard_ms') or '', table.concat(lists))
local ids = {unpack(ARGV, 10)}
local is_partial = #ids < (COUNT or 0) + 0
table.sort(ids)
ids = table.concat(ids, ',')
-- A node that was flushed since the first round has another id, and the list would seem foreign.
if GUARD and string.find(ids, field('id') or ' ', 1, true) then
  local own, rest = ' list=' .. COUNT .. '/' .. NAMES .. '/', BY_NAMES .. '/' .. ids
  local place, renewed, ends = math.min(#lists + 1, MAX_LISTS), now, now + KEEP
  for i, list in ipairs(lists) do
    local by_names, known, at, before = string.match(list, own .. '(%d/)([%x,]+)/(%d+)/(%d+)')
    if before then
      -- Another client with this list may hold a lock with a longer ttl.
      place, ends = i, math.max(ends, before + 0)
      local was_whole = select(2, string.gsub(known, '%x+', '')) == COUNT + 0
      if was_whole and is_partial then
        -- A node that is down keeps the id that it had.
        rest, renewed = by_names .. known, at
      elseif was_whole and known ~= ids then
        -- A node has a new id, also for clients with other names for the same nodes.
        for j, other in ipairs(lists) do
          lists[j] = string.gsub(other, '/%d/' .. known .. '/', '/0/' .. ids .. '/')
        end
      end
    end
  end
  -- Spaces and slashes separate the fields.
  local name = string.gsub(string.sub(CLIENT, 1, 80), '[^%w.:()-]', '_')
  lists[place] = string.format('%s%s/%d/%d/_%s', own, rest, renewed, ends, name)
  -- Format 1 has the fields `nodes` and `ids` beside the lists.
  redis.call('SET', SETTINGS, string.format('%s nodes=%s ids=%s restart_guard_ms=%s%s',
    head, COUNT, ids, GUARD, table.concat(lists)), 'PX', MONTH_MS)
elseif new ~= old and NEW_ID ~= '' then
  redis.call('SET', SETTINGS, new, 'PX', old == '' and MONTH_MS or redis.call('PTTL', SETTINGS))
end
return answer
