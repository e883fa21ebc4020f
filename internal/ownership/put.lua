-- KEYS: the session, the counter of epochs, the index of all
-- ARGV: session, state, ms that it lives, when it dies, 1 if it may be there already, prefix of indexes, channel, least epoch
local owner = redis.call('HGET', KEYS[1], 'owner')
if owner and ARGV[5] ~= '1' then
  return 0
end
local epoch = nextEpoch()
redis.call('HSET', KEYS[1], 'owner', '', 'epoch', epoch, 'state', ARGV[2])
redis.call('PEXPIRE', KEYS[1], ARGV[3])
redis.call('ZADD', KEYS[3], ARGV[4], ARGV[1])
if owner and owner ~= '' then
  redis.call('ZREM', ARGV[6] .. owner, ARGV[1])
  redis.call('PUBLISH', ARGV[7], epoch .. '  ' .. ARGV[1])
end
return 1
