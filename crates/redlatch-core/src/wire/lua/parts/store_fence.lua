-- Stores `fence`. The node may forget it when its clock is past it: the next fence is at least that
-- clock (R15). Lua would write large numbers with an exponent.
--
--@reads fence

redis.call('SET', FENCE, string.format('%.0f', fence),
  'PXAT', string.format('%.0f', math.floor(fence / 1000) + RETENTION))
