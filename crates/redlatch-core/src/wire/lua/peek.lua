-- Returns the standing of a poller. It polls one node at a time, so this writes nothing: the queues
-- of all nodes have to stay alike.
--
--@ LOCK       KEYS[1]
--@ QUEUE      KEYS[2]
--@ READERS    KEYS[3]  if it is a reader
--@ TOKEN      ARGV[1]
--@ SINCE      ARGV[2]  since when it waits, in ms
--
--@ IS_READER  KEYS[3]
--@ NOW        now
--
-- Returns {ACCEPTED, standing, ms until the key is free or -1}. The standing is the number of
-- waiters ahead, as far as they were counted; TURN; or JOIN if the poller has to send a release.

--@include now
local held, nonce = redis.call('GET', LOCK), string.sub(TOKEN, 1, NONCE_DIGITS)
local since = SINCE + (IS_READER and READER_SCORE or 0)
--@include queue
--@include may_read
--@include standing
