-- KEYS: the session, its owner's index, the index of all
-- ARGV: owner, epoch, ttl in ms, session, when it dies, channel, state
if redis.call('HGET', KEYS[1], 'owner') ~= ARGV[1] or redis.call('HGET', KEYS[1], 'epoch') ~= ARGV[2] then
  return 0
end
if redis.call('HSTRLEN', KEYS[1], 'state') >= #ARGV[7] then
  redis.call('PEXPIRE', KEYS[1], ARGV[3]) -- first, so that a full store lets the rest pass: it needs no more than before
  redis.call('HSET', KEYS[1], 'state', ARGV[7])
else
  redis.call('HSET', KEYS[1], 'state', ARGV[7])
  redis.call('PEXPIRE', KEYS[1], ARGV[3])
end
redis.call('ZADD', KEYS[2], ARGV[5], ARGV[4])
redis.call('PEXPIRE', KEYS[2], ARGV[3])
redis.call('ZADD', KEYS[3], ARGV[5], ARGV[4])
return 1
