-- KEYS: the session, the counter of epochs, the claimer's index, the index of all
-- ARGV: claimer, epoch that may be taken over, ttl in ms, session, now in ms, prefix of indexes, channel, ms that a session lives
--       until it is used again, 1 if it is used, least epoch
local owner, epoch = redis.call('HGET', KEYS[1], 'owner'), redis.call('HGET', KEYS[1], 'epoch')
if not owner then owner = '' end
if not epoch then epoch = '0' end
local moved = redis.call('HGET', KEYS[1], 'moved')
if not moved then moved = '0' end
if owner ~= '' and owner ~= ARGV[1] and epoch ~= ARGV[2] then
  return {owner, tonumber(epoch), '', tonumber(moved), 0}
end
local state, fresh, life = redis.call('HGET', KEYS[1], 'state'), epoch == '0', tonumber(ARGV[3])
-- A full store refuses a script's first change if it may need memory, and no later one: it refuses new sessions, and no others.
if fresh then
  redis.call('HSET', KEYS[1], 'owner', ARGV[1])
  life = tonumber(ARGV[8])
elseif not state and ARGV[9] ~= '1' then
  life = math.max(redis.call('PTTL', KEYS[1]), tonumber(ARGV[8]))
end
redis.call('PEXPIRE', KEYS[1], life)
if owner ~= ARGV[1] then
  epoch = nextEpoch()
  redis.call('HSET', KEYS[1], 'owner', ARGV[1], 'epoch', epoch)
  redis.call('HDEL', KEYS[1], 'moved')
  moved = '0'
  if owner ~= '' then redis.call('ZREM', ARGV[6] .. owner, ARGV[4]) end
  redis.call('PUBLISH', ARGV[7], epoch .. ' ' .. ARGV[1] .. ' ' .. ARGV[4])
end
redis.call('ZADD', KEYS[3], ARGV[5] + life, ARGV[4])
redis.call('PEXPIRE', KEYS[3], ARGV[3])
redis.call('ZADD', KEYS[4], ARGV[5] + life, ARGV[4])
if not state then state = '' end
return {ARGV[1], tonumber(epoch), state, tonumber(moved), fresh and 1 or 0}
