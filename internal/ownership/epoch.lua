-- Precedes each script that changes a session's owner. KEYS[2] is the counter of epochs, the last of ARGV the least next epoch.
-- The epoch is returned as text: Lua would format a number of this size with an exponent.
local function nextEpoch()
  if redis.call('INCR', KEYS[2]) < tonumber(ARGV[#ARGV]) then
    redis.call('SET', KEYS[2], ARGV[#ARGV])
  end
  return redis.call('GET', KEYS[2])
end
