-- Runs scripts as a server with Lua 5.4 does. Each line of the input is a Lua value: a call of a
-- script, or the reply to one of its commands. The output is RESP: a command, or a result.
unpack = table.unpack

local function read()
  return load('return ' .. (io.read('l') or os.exit()))()
end

local function encode(value)
  if value == true then value = 1 end
  if math.type(value) == 'integer' then return ':' .. value .. '\r\n' end
  -- Dragonfly answers a float as a string.
  if math.type(value) == 'float' then value = string.format('%.17g', value) end
  if type(value) == 'string' then return '$' .. #value .. '\r\n' .. value .. '\r\n' end
  if not value then return '$-1\r\n' end
  if value.err then return '-' .. value.err .. '\r\n' end
  local items = {}
  for i, item in ipairs(value) do items[i] = encode(item) end
  return '*' .. #items .. '\r\n' .. table.concat(items)
end

local function write(kind, value)
  io.write(encode(kind), encode(value)):flush()
end

redis = {error_reply = function(text) return {err = text} end}

function redis.pcall(...)
  write('command', {...})
  return read()
end

function redis.call(...)
  local reply = redis.pcall(...)
  return type(reply) == 'table' and reply.err and error(reply.err) or reply
end

while true do
  local call = read()
  local last_key = 2 + call[2]
  KEYS, ARGV = {unpack(call, 3, last_key)}, {unpack(call, last_key + 1)}
  local has_worked, result = pcall(load(call[1]))
  write('result', has_worked and result or {err = 'ERR ' .. tostring(result)})
end
