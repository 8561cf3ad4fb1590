local old, month = redis.call('GET', KEYS[1]) or '', 2592000000
local now = redis.call('TIME')[1] * 1000
local function field(name) return string.match(' ' .. old, ' ' .. name .. '=(%S*)') end
local lists, all = {}, old
if field('nodes') and not field('list') then
local at = now - month + redis.call('PTTL', KEYS[1])
all = string.format(' list=%s/0/0/%s/%d/%d/', field('nodes'), field('ids'), at, at + 3900000)
end
for list, ends in string.gmatch(all, '( list=%S+/(%d+)/%S*)') do
if ends - now > 0 and ends - now < 90000000 then lists[#lists + 1] = list end
end
local server = string.match(tostring(redis.pcall('INFO', 'server')), 'run_id:(%x+)')
local head = string.format('id=%s born=%d', field('id') or ARGV[3], field('born') or now)
local new = not field('id') and head or old
if not server then
server = string.match(old, ' seen=(' .. ARGV[1] .. '%d+)') or ARGV[1] .. ARGV[2]
new = string.gsub(new, ' seen=%S*', '') .. ' seen=' .. server
end
local answer = string.format('server=%s now=%d %s guard=%s%s',
server, now, head, field('restart_guard_ms') or '', table.concat(lists))
local ids = {unpack(ARGV, 11)}
local is_partial = #ids < (ARGV[7] or 0) + 0
table.sort(ids)
ids = table.concat(ids, ',')
if ARGV[4] and string.find(ids, field('id') or ' ', 1, true) then
local own, rest = ' list=' .. ARGV[7] .. '/' .. ARGV[10] .. '/', ARGV[8] .. '/' .. ids
local place, renewed, ends = math.min(#lists + 1, 16), now, now + ARGV[6]
for i, list in ipairs(lists) do
local flag, known, at, before = string.match(list, own .. '(%d/)([%x,]+)/(%d+)/(%d+)')
if before then
place, ends = i, math.max(ends, before + 0)
local was_whole = select(2, string.gsub(known, '%x+', '')) == ARGV[7] + 0
if was_whole and is_partial then
rest, renewed = flag .. known, at
elseif was_whole and known ~= ids then
for j, other in ipairs(lists) do
lists[j] = string.gsub(other, '/%d/' .. known .. '/', '/0/' .. ids .. '/')
end
end
end
end
local name = string.gsub(string.sub(ARGV[5], 1, 80), '[^%w.:()-]', '_')
table.remove(lists, place)
table.insert(lists, ARGV[9] == '1' and 1 or place,
string.format('%s%s/%d/%d/_%s', own, rest, renewed, ends, name))
redis.call('SET', KEYS[1], string.format('%s nodes=%s ids=%s restart_guard_ms=%s%s',
head, ARGV[7], ids, ARGV[4], table.concat(lists)), 'PX', month)
elseif new ~= old and ARGV[3] ~= '' then
redis.call('SET', KEYS[1], new, 'PX', old == '' and month or redis.call('PTTL', KEYS[1]))
end
return answer
