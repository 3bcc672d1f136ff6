"""Uses the cache of Django with the usual database 1. The argument is the port."""

import sys

from django.conf import settings  # type: ignore[import-not-found]
from django.core.cache import cache  # type: ignore[import-not-found]

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}/1"}})

pages = {f"page/{number}": number for number in range(20)}
cache.set_many(pages, 3600)
assert cache.get_many(pages) == pages
assert (cache.add("page/1", 0), cache.incr("page/1"), cache.touch("page/1")) == (False, 2, True)
cache.delete_many(list(pages)[:10])
assert list(cache.get_many(pages)) == list(pages)[10:]
cache.clear()
assert cache.get_many(pages) == {}
print("ok")
