-- KEYS: the session, the counter of epochs, the new owner's index, the index of all
-- ARGV: new owner, epoch that is taken over, session, prefix of indexes, channel, least epoch
local owner, epoch = redis.call('HGET', KEYS[1], 'owner'), redis.call('HGET', KEYS[1], 'epoch')
if not epoch or epoch ~= ARGV[2] or owner == ARGV[1] then
  return owner == ARGV[1] and tonumber(epoch) or 0
end
local dies, left = redis.call('ZSCORE', KEYS[4], ARGV[3]), redis.call('PTTL', KEYS[1])
if left > 0 then redis.call('PEXPIRE', KEYS[1], left) end -- first, so that a full store lets the rest pass
epoch = nextEpoch()
redis.call('HSET', KEYS[1], 'owner', ARGV[1], 'epoch', epoch, 'moved', ARGV[2])
if owner ~= '' then redis.call('ZREM', ARGV[4] .. owner, ARGV[3]) end
if dies then redis.call('ZADD', KEYS[3], dies, ARGV[3]) end
if left > redis.call('PTTL', KEYS[3]) then redis.call('PEXPIRE', KEYS[3], left) end
redis.call('PUBLISH', ARGV[5], '+' .. epoch .. ' ' .. ARGV[1] .. ' ' .. ARGV[3])
return tonumber(epoch)
