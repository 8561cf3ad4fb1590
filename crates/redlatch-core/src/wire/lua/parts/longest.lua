-- Raises `longest` to `left`, of which -1 stands for a key that never expires.
--
--@reads left longest
--@sets  longest

longest = (left < 0 or longest < 0) and -1 or math.max(longest, left)
