"""redisPyLock.py PORT NAME: one lock of redis-py. It obeys the lines `try` and `release`, and answers each."""
import sys

import redis

lock = redis.Redis(host="127.0.0.1", port=int(sys.argv[1])).lock(sys.argv[2])

for line in sys.stdin:
    if line.strip() == "try":
        print("taken" if lock.acquire(blocking=False) else "refused", flush=True)
    else:
        lock.release()
        print("released", flush=True)
