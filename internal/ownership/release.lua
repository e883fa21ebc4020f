-- KEYS: the session, its owner's index, the index of all
-- ARGV: owner, epoch, ttl in ms, session, when it dies, channel, keep or end
local epoch = redis.call('HGET', KEYS[1], 'epoch')
if not epoch then
  return ARGV[7] == 'end' and 1 or 0
end
local owner = redis.call('HGET', KEYS[1], 'owner')
if epoch ~= ARGV[2] or owner ~= ARGV[1] then
  return owner == '' and epoch == ARGV[2] and 1 or 0
end
if ARGV[7] == 'end' then
  redis.call('DEL', KEYS[1])
  redis.call('ZREM', KEYS[3], ARGV[4])
else
  redis.call('PEXPIRE', KEYS[1], ARGV[3]) -- first, so that a full store lets the rest pass
  redis.call('HSET', KEYS[1], 'owner', '')
end
redis.call('ZREM', KEYS[2], ARGV[4])
redis.call('PUBLISH', ARGV[6], epoch .. '  ' .. ARGV[4])
return 1
